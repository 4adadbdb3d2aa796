// Getting-started instructions, shown on the home page until the cluster has an application.

import { apiUrl } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { codeBlock, command, shellQuote } from "../parts/command.js";
import { section } from "../parts/layout.js";

const PROGRAM = `import dataclasses, time, kvorum

@dataclasses.dataclass
class App:
    pool_size: int

settings = kvorum.settings(App, prefix="myapp/")
kvorum.register()  # take part in rollouts
print(settings.current)
while True:
    time.sleep(1)`;

/** Render the instructions. They start out collapsed if the cluster is already in use. */
export function firstSteps(context, hasKeys) {
  const title = "Connect your first application";
  return hasKeys
    ? h("details.getting-started", h("summary", title), steps(context))
    : section(title, null, steps(context));
}

function steps({ acl }) {
  const node = apiUrl("").replace(/\/v1\/$/, "");
  const token = acl.enabled ? ' -H "Authorization: Bearer $KVORUM_HTTP_TOKEN"' : "";
  return h("ol.first-steps",
    h("li",
      h("h3", "1. Store a setting"),
      h("p", h("a", { href: "keys/?do=new" }, "Create it here"), ", or use curl.",
        acl.enabled && [" First, set ", h("code", "KVORUM_HTTP_TOKEN"), " to your token's secret."]),
      command(`curl -X PUT -d 20${token} ${shellQuote(`${node}/v1/kv/myapp/pool_size`)}`),
      h("p", "You can also use the CLI, which you'll need for the next step. Install it from your clone of the ",
        "kvorum repository, in a virtual environment:"),
      command("pip install './client[cli]'"),
      command(`export KVORUM_HTTP_ADDR=${shellQuote(node)}`),
      command("kvorum kv put myapp/pool_size 20")),
    h("li",
      h("h3", "2. Start an application that reads it"),
      h("p", "It will appear on this page. Any application can read keys as environment variables:"),
      command("kvorum exec --prefix myapp/ --env-prefix APP_ -- sleep 600"),
      h("p", "Python applications can also load them directly:"),
      codeBlock(PROGRAM)));
}
