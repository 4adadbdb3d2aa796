// A web application for test_dotnet_recipes.py, which fills in each recipe's line.
using Microsoft.Extensions.Options;

var builder = WebApplication.CreateBuilder(args);
if (builder.Configuration["SOURCE"] == "exec") {
    // RECIPE: exec
} else if (builder.Configuration["SOURCE"] == "sidecar") {
    // RECIPE: sidecar
} else {
    builder.Configuration.AddJsonFile(Path.GetFullPath("appsettings.json"));
}
var source = new ConfigurationRoot([((IConfigurationRoot)builder.Configuration).Providers.Last()]);
if (builder.Configuration.GetValue<int>("Workers") < 1) {
    throw new InvalidOperationException("Workers must be positive");
}
builder.Services.Configure<Shop>(builder.Configuration);

var app = builder.Build();
app.MapGet("/health", (IOptionsMonitor<Shop> shop) =>
    Results.StatusCode(shop.CurrentValue.Pool.Size > 0 ? 200 : 500));
app.MapGet("/", (IOptionsMonitor<Shop> shop) => new {
    Pid = Environment.ProcessId,
    Bound = shop.CurrentValue,
    Settings = source.AsEnumerable().ToDictionary(),
});
app.Run();

class Shop {
    public Pool Pool { get; set; }
    public Pool[] Replicas { get; set; }
    public string[] Hosts { get; set; }
    public string[] Blocked { get; set; }
    public Dictionary<string, int> Routes { get; set; }
    public Dictionary<string, string> Features { get; set; }
}

class Pool {
    public int Size { get; set; }
    public bool Tls { get; set; }
    public decimal Ratio { get; set; }
    public int? Timeout { get; set; }
    public string Proxy { get; set; }
}
