"""The .NET recipes run as printed, and give a real program the configuration in its own file."""

import json
import os
import shutil
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

from kvorum import Client
from tests.docs.test_sidecar_recipes import RECIPES_PAGE, SYSTEMCTL, WITHDRAWN, code_blocks
from tests.support.cluster import running
from tests.support.installed import Program
from tests.support.machines import Machine, machines
from tests.support.polling import wait_until

pytestmark = [
    pytest.mark.processes,
    pytest.mark.timeout(600),
    pytest.mark.skipif(os.geteuid() != 0, reason="needs root, for namespaces"),
]
PAGES = {"exec": "guides/exec.md", "sidecar": RECIPES_PAGE}
APPSETTINGS = r"""// Saved by Visual Studio, with a byte order mark and CRLF.
{
  "Logging": {"LogLevel": {"Default": "Warning", "Microsoft.AspNetCore": "Error"}},
  "AllowedHosts": "*", /* it's "any" host */
  "ConnectionStrings": {"Main": "Server=db;Path=C:\\data;Url=http://db//a"},
  "Workers": 2,
  "Max_Size": 1e3,
  "Pool": {"Size": 10, "Tls": true, "Ratio": 1.10, "Timeout": null, "Proxy": null},
  "Replicas": [{"Size": 1, "Tls": false}, {}, {"Ratio": 0.1000000000000000055}],
  "Hosts": [
    "a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k",
    // "old",
  ],
  "Blocked": [],
  "Features": {},
  "Routes": {"/café au-lait": 1, "0": -2, "GET:/a": 3},
  "Text": {"Blank": "", "Word": "true", "Zip": "01234", "List": "[]", "Lines": "😀\n$HOME"},
}
"""


@pytest.fixture(scope="module")
def shop(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build the program with both recipes' code, and return its directory."""
    project = tmp_path_factory.mktemp("dotnet")
    shutil.copytree(Path(__file__).with_name("dotnet"), project, dirs_exist_ok=True)
    code = (project / "Program.cs").read_text()
    for source, page in PAGES.items():
        code = code.replace(f"// RECIPE: {source}", *code_blocks(page, ".NET", "csharp"))
    (project / "Program.cs").write_text(code)
    quiet = {"DOTNET_CLI_TELEMETRY_OPTOUT": "1", "DOTNET_CLI_WORKLOAD_UPDATE_NOTIFY_DISABLE": "1"}
    Program("dotnet", project, **quiet).run("build", "--disable-build-servers", "--output", "out")
    return project / "out"


@pytest.fixture
def client(tmp_path: Path) -> Iterator[Client]:
    with running(tmp_path, 1) as cluster, Client(cluster.nodes[0].url) as made:
        yield made


@pytest.fixture
def fleet(shop: Path, client: Client, source: str, tmp_path: Path) -> Iterator[list[Machine]]:
    """Install the program on two machines, without starting it."""
    (programs := tmp_path / "bin").mkdir()
    (programs / "systemctl").write_text(SYSTEMCTL)
    (programs / "systemctl").chmod(0o755)
    path = f"{programs}:{sys.prefix}/bin:{os.environ['PATH']}"
    variables = {"KVORUM_HTTP_ADDR": client.url, "SOURCE": source, "PATH": path}
    with machines(tmp_path, 2, [urlsplit(client.url).port], variables) as started:
        for machine in started:
            shutil.copytree(shop, machine.home, dirs_exist_ok=True)
            machine.run('echo "cd $HOME && exec dotnet Shop.dll" > /run/shop.start')
        yield started


def ask(machine: Machine, port: int = 5000) -> dict[str, Any]:
    """Return the program's view of its configuration, or nothing if it's down."""
    with suppress(ValueError):
        return json.loads(machine.run(f"curl -fs 127.0.0.1:{port}", None))
    return {}


def values(answer: dict[str, Any]) -> dict[str, str]:
    return {name: value for name, value in answer["settings"].items() if value is not None}


@pytest.mark.parametrize("source", list(PAGES))
def test_a_program_gets_its_own_settings_and_a_crash_aborts_a_rollout(
    client: Client, fleet: list[Machine], source: str
) -> None:
    first = fleet[0]
    (file := first.home / "appsettings.json").write_text(APPSETTINGS, "utf-8-sig", newline="\r\n")
    first.run("SOURCE=file dotnet Shop.dll --urls http://127.0.0.1:5001 &")
    expected = wait_until(lambda: ask(first, 5001), "the program reads its own file")
    assert expected["settings"]["Logging:LogLevel:Microsoft.AspNetCore"] == "Error"

    def roll_out(setting: str, code: int = 0) -> str:
        wait_until(is_healthy, "both instances are healthy")
        command = f"kvorum apply --prefix shop/prod/ --set {setting} --steps 1 --bake 3s --yes"
        return first.run(command, code)

    def is_healthy() -> bool:
        listed = client.call("GET", "/v1/clients?prefix=shop/prod/")["Clients"]
        return [(row["State"], row["Healthy"]) for row in listed] == [("current", True)] * 2

    def have_size(size: int) -> bool:
        return all(ask(each).get("settings", {}).get("Pool:Size") == str(size) for each in fleet)

    blocks = code_blocks(PAGES[source], ".NET")
    store, start, *drill = f"{blocks[0].strip()} &".split("\n", 1) if source == "exec" else blocks
    first.run(store)
    file.unlink()
    for machine in fleet:
        machine.run(start)
    wait_until(lambda: have_size(10), "both programs have started")
    answer = ask(first)
    assert answer["bound"] == expected["bound"]
    if source == "sidecar":
        assert answer["settings"] == expected["settings"]
    else:  # an unset variable reads as null, and an empty list item needs a placeholder
        assert values(answer) == values(expected) | {"Replicas:1": ""}

    pids = [ask(machine)["pid"] for machine in fleet]
    roll_out("Pool/Size=20")
    wait_until(lambda: have_size(20), "both programs have the change")
    restarted = sum(ask(machine)["pid"] != pid for machine, pid in zip(fleet, pids, strict=True))
    assert restarted == (2 if source == "exec" else 1)

    assert "never received the change" in roll_out("Workers=0", WITHDRAWN)
    assert client.load("shop/prod/")["Workers"] == 2
    wait_until(is_healthy, "the canary has recovered")
    for script in drill:
        assert "unhealthy" in first.run(script)

    def states() -> list[str]:
        return [row["State"] for row in client.call("GET", "/v1/clients")["Clients"]]

    wait_until(is_healthy, "both instances are healthy")
    client.put("shop/prod/pool:tls", "false")
    wait_until(lambda: states() == ["rejected"] * 2, "both instances reject a duplicate")
    client.delete("shop/prod/pool:tls")
    wait_until(is_healthy, "both instances have recovered")
