"""Run the VM deployment and node replacement guides exactly as printed.

Each machine is simulated by a home directory and a Compose project on a shared network. After
following virtual-machines.md, the test destroys the first machine and follows members.md. It
then kills another node, so that quorum depends on the replacement.
"""

import argparse
import os
import platform
import re
import shutil
import tempfile
import time
import tomllib
from pathlib import Path

import requests

from tests.support.containers import (
    PROJECT_LABEL,
    TOP,
    built_image,
    remove_all,
    run,
    wait_for,
)

MACHINES = ("kv1", "kv2", "kv3", "kv4")
BLOCK = re.compile(r"^```sh\n# on ([^\n]+)\n(.*?)^```", re.MULTILINE | re.DOTALL)
BLOCK_SECONDS_MAX = 600
VALUES = {f"kept/{number}": f"value {number}" for number in range(50)}

SHELL = r"""
set -euo pipefail
exec </dev/null
export DOCKER_CONFIG=${DOCKER_CONFIG:-$HOME/.docker} NODE_IMAGE=$NETWORK
export COMPOSE_FILE=docker-compose.yml:shared-network.yml
export PUBLISH_PEER=127.0.0.1: PUBLISH_HTTP=127.0.0.1: PUBLISH_HTTPS=127.0.0.1:
log_in() { export HOME=$HOMES/$1 COMPOSE_PROJECT_NAME=$NETWORK-$1; cd; }
ssh() (log_in "${1%.internal}"; eval "$2")
if ! docker compose version >/dev/null 2>&1; then
  docker() { if [[ $1 == compose ]]; then docker-compose "${@:2}"; else command docker "$@"; fi; }
fi
kvorum() {
  docker run --rm --network "$NETWORK" --user "$(id -u)" --volume "$HOME:$HOME" --workdir "$PWD" \
    --env=KVORUM_{HTTP_ADDR,CACERT,CLIENT_CERT,CLIENT_KEY} "$NODE_IMAGE" "$@"
}
"""
"""Shell setup for each code block. ``ssh`` switches to a machine's directory and project, and
``kvorum`` runs in a container because the hostnames only resolve inside the network.
"""


class Site:
    """The simulated machines.

    :param name: the network name, image name, and project prefix.
    :param homes: the parent of the home directories.
    """

    def __init__(self, name: str, homes: Path) -> None:
        self._name = name
        self._homes = homes
        (homes / "admin").mkdir()
        project = tomllib.loads((TOP / "service/pyproject.toml").read_text())["project"]
        image = homes / f"kvorum-image-{project['version']}-{platform.machine()}.tar.gz"
        run(["docker", "save", "--output", str(image), name])  # Docker also loads a plain archive
        for machine in MACHINES:
            folder = homes / machine / "kvorum"
            without_settings = shutil.ignore_patterns(".env")
            shutil.copytree(
                TOP / "docker/machine", folder / "docker/machine", ignore=without_settings
            )
            (folder / image.name).symlink_to(image)
        os.environ.update(NETWORK=name, HOMES=str(homes))

    def follow(self, page: str) -> None:
        """Run each of a page's code blocks on the machines named in its first line."""
        blocks = BLOCK.findall((TOP / page).read_text())
        assert blocks, f"{page} has no commands"
        for number, (places, commands) in enumerate(blocks, start=1):
            for machine in re.split(", | and ", places):
                print(f"{page}: block {number} of {len(blocks)}, on {machine}", flush=True)
                # Without this line, a failure in the middle of `a && b` would not end the shell.
                strict = commands.replace(" && ", "; ")
                run(["bash", "-c", f"{SHELL}log_in {machine}\n{strict}"], BLOCK_SECONDS_MAX)

    def container(self, machine: str) -> str:
        """Return a machine's running container."""
        return run(["docker", "ps", "--quiet", "--filter", f"label={self._label(machine)}"])

    def url(self, machine: str) -> str:
        """Return a machine's HTTP API URL."""
        return f"http://{run(['docker', 'port', self.container(machine), '8500'])}/v1"

    def expect_voters(self, *machines: str) -> None:
        """Check that the members are the voters n1, n2 and n3, on these machines."""
        listed = requests.get(f"{self.url(machines[0])}/cluster/members", timeout=30).json()
        found = sorted(
            (member["name"], member["address"], member["suffrage"]) for member in listed["members"]
        )
        numbered = enumerate(machines, start=1)
        assert found == [
            (f"n{n}", f"{address}.internal:8300", "voter") for n, address in numbered
        ], found

    def destroy(self, machine: str) -> None:
        """Kill a machine's node and delete its volume and files."""
        remove_all(self._label(machine))
        shutil.rmtree(self._homes / machine, ignore_errors=True)

    def _label(self, machine: str) -> str:
        return f"{PROJECT_LABEL}={self._name}-{machine}"


def write(url: str, key: str, value: str) -> None:
    """Write a key, retrying during elections."""
    wait_for(lambda: requests.put(f"{url}/kv/{key}", value, timeout=30).ok, f"{key} is written", 60)


def rehearse(site: Site) -> None:
    """Set up the cluster, replace a machine, and check the members and the data."""
    site.follow("docs/operations/virtual-machines.md")
    site.expect_voters("kv1", "kv2", "kv3")
    url = site.url("kv1")
    for key, value in VALUES.items():
        write(url, key, value)
    site.destroy("kv1")
    write(site.url("kv2"), "without-kv1", "yes")
    site.follow("docs/operations/members.md")
    site.expect_voters("kv4", "kv2", "kv3")
    site.destroy("kv2")
    url = site.url("kv4")
    write(url, "without-kv2", "yes")
    for key, value in (VALUES | {"greeting": "hello", "without-kv1": "yes"}).items():
        assert requests.get(f"{url}/kv/{key}?raw", timeout=30).text == value, f"{key} is lost"


def main() -> None:
    """Run the test, raising an exception if a command or check fails."""
    argparse.ArgumentParser(description=__doc__).parse_args()
    print("building the image", flush=True)
    with built_image("machines") as name, tempfile.TemporaryDirectory(prefix=name) as homes:
        started = time.monotonic()
        site = Site(name, Path(homes))
        run(["docker", "network", "create", name])
        try:
            rehearse(site)
        finally:
            for machine in MACHINES:
                site.destroy(machine)
            run(["docker", "network", "rm", name])
    print(
        f"kv4 replaced kv1 as a voter and has all keys ({time.monotonic() - started:.0f} seconds)"
    )
