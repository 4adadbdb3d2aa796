"""Helpers for building images and controlling the three-node Docker Compose cluster.

Only the Compose project's own containers are affected. ``docker/compose.sh`` detects which version
of Compose is installed; set ``COMPOSE`` to override it.
"""

import json
import os
import re
import shutil
import subprocess
import tarfile
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from tempfile import NamedTemporaryFile

import requests

from tests.support.polling import wait_until

TOP = Path(__file__).resolve().parent.parent.parent
SERVICES = ("node1", "node2", "node3")
PROJECT_LABEL = "com.docker.compose.project"
BUILD_SECONDS_MAX = 900
STOP_GRACE_SECONDS = 15
"""The time between SIGTERM and SIGKILL. Matches ``docker-compose.yml``."""
CONNECT_AND_READ_SECONDS = (2.0, 15.0)
"""The read timeout must exceed the 7 seconds that a node waits for a leader."""
NGINX_DOWNLOAD_SITE = "location / { return 200; } location /download { root /run/nginx; }"
"""A ``site.conf`` for the nginx examples that serves the file ``/run/nginx/download``."""


class ClusterError(Exception):
    """A command failed, or the cluster isn't in the expected state."""


@dataclass(frozen=True)
class Node:
    """A node's container and its URL on the host."""

    name: str
    container: str
    url: str


def run(argv: Sequence[str], timeout_seconds: float = 120) -> str:
    """Run a command in the repository root and return its output.

    :raises ClusterError: if the command fails. The message includes its stderr.
    """
    done = subprocess.run(
        argv, cwd=TOP, capture_output=True, text=True, timeout=timeout_seconds, check=False
    )
    if done.returncode != 0:
        raise ClusterError(
            f"{' '.join(argv)} exited with {done.returncode}: {done.stderr.strip()[-2000:]}"
        )
    return done.stdout.strip()


def compose(*arguments: str, timeout_seconds: float = 120) -> str:
    """Run Docker Compose on the repository's project."""
    return run(["bash", "docker/compose.sh", *arguments], timeout_seconds)


def base_image(kind: str = "python") -> str:
    """Return the name of the ``python`` or ``redis`` base image, pulling it if necessary."""
    return run(["bash", "docker/base-image.sh", kind], BUILD_SECONDS_MAX)


@contextmanager
def built_image(purpose: str, source: Path = TOP) -> Iterator[str]:
    """Build a temporary image from a checkout, and yield its unique name.

    The name is also valid for a Compose project or network. Cleanup preserves the build cache.
    """
    name = f"kvorum-{purpose}-{os.getpid()}"
    file = str(source / "docker" / "Dockerfile")
    options = ["--tag", name, "--file", file, "--build-arg", f"BASE_IMAGE={base_image()}"]
    run(["docker", "build", *options, str(source)], BUILD_SECONDS_MAX)
    try:
        yield name
    finally:
        subprocess.run(["docker", "rmi", "--no-prune", name], capture_output=True, check=False)


def nginx_image() -> AbstractContextManager[str]:
    """Build an image with only this machine's nginx and a shell, and yield its name."""
    return minimal_image("nginx", "sh", "sleep")


@contextmanager
def minimal_image(*commands: str) -> Iterator[str]:
    """Build an image with only these programs from this machine, and yield its name."""
    name = f"{os.environ.get('KUBE_REPOSITORY', 'kvorum-test')}:{commands[0]}-{os.getpid()}"
    programs = [shutil.which(command) or f"/usr/sbin/{command}" for command in commands]
    search_path = ":".join(str(Path(program).parent) for program in programs)
    libraries = re.findall(r"(/\S+) \(0x", run(["ldd", *programs]))
    with NamedTemporaryFile() as file:
        with tarfile.open(file.name, "w", dereference=True) as archive:
            for path in {*programs, *libraries}:
                archive.add(path, os.path.normpath(path))
            archive.add("/tmp", recursive=False)  # after a restart, a tmpfs inherits this mode
        run(["docker", "import", "--change", f"ENV PATH={search_path}", file.name, name])
    try:
        yield name
    finally:
        run(["docker", "rmi", "--force", name])


def remove_all(label: str) -> None:
    """Remove the containers, volumes and networks that have a label, given as ``name=value``."""
    for kind, listing, removal in (
        ("container", ["--all"], ["--force", "--volumes"]),
        ("volume", [], []),
        ("network", [], []),
    ):
        if found := run(["docker", kind, "ls", *listing, "--quiet", "--filter", f"label={label}"]):
            run(["docker", kind, "rm", *removal, *found.split()])


wait_for = partial(wait_until, ignore=(), interval_seconds=0.2)
"""Polls slowly enough for conditions that run Docker commands, and ignores no errors."""


class Cluster:
    """The nodes of one Compose project, all of which must exist."""

    def __init__(self) -> None:
        self.nodes = {name: self._find(name) for name in SERVICES}

    @staticmethod
    def _find(service: str) -> Node:
        container = compose("ps", "-q", service)
        if not container:
            raise ClusterError(
                f"there is no container of {service}: start the cluster with 'make up' first"
            )
        bindings = json.loads(
            run(["docker", "inspect", "--format", "{{json .HostConfig.PortBindings}}", container])
        )
        host = bindings["8500/tcp"][0]
        return Node(service, container, f"http://{host['HostIp']}:{host['HostPort']}")

    def others(self, node: Node) -> list[Node]:
        """Return all nodes except ``node``."""
        return [other for other in self.nodes.values() if other != node]

    def leader(self) -> Node:
        """Return the current leader.

        :raises WaitTimeout: if no node reports a leader within 30 seconds.
        """
        found: list[Node] = []

        def named() -> bool:
            for node in self.nodes.values():
                names = [
                    server.get("Node") for server in _configuration(node) if server.get("Leader")
                ]
                found.extend(ours for ours in self.nodes.values() if ours.name in names)
                if found:
                    return True
            return False

        wait_for(named, "a leader", seconds=30)
        return found[0]

    def wait_ready(self, nodes: Iterable[Node], timeout_seconds: float = 120) -> float:
        """Wait until each node serves a consistent read, and return the elapsed seconds."""
        started = time.monotonic()
        for node in nodes:
            wait_for(
                partial(_serves_reads, node),
                f"{node.name} answers consistent reads",
                timeout_seconds,
            )
        return time.monotonic() - started

    def stop(self, nodes: Sequence[Node], *, kill: bool = False) -> list[int]:
        """Stop or kill containers in parallel, and return their exit codes in order."""
        order = (
            ["docker", "kill"] if kill else ["docker", "stop", "--time", str(STOP_GRACE_SECONDS)]
        )
        _in_parallel(lambda node: run([*order, node.container]), nodes)
        return [
            int(run(["docker", "inspect", "--format", "{{.State.ExitCode}}", node.container]))
            for node in nodes
        ]

    def incarnation(self, node: Node) -> str | None:
        """Return the node's ID according to its peers, or None if it isn't a voter."""
        for other in self.others(node):
            for server in _configuration(other):
                if server.get("Node") == node.name and server.get("Voter"):
                    return str(server["ID"])
        return None

    def wipe(self, node: Node) -> Node:
        """Recreate a container with an empty data volume, and return the new node.

        The certificate is on a separate volume, so it's preserved.
        """
        mounts = json.loads(
            run(["docker", "inspect", "--format", "{{json .Mounts}}", node.container])
        )
        run(["docker", "rm", "--force", node.container])
        for mount in mounts:
            if mount["Type"] == "volume" and mount["Destination"] == "/data":
                run(["docker", "volume", "rm", mount["Name"]])
        compose("up", "--detach", "--no-build", "--no-recreate", node.name)
        self.nodes[node.name] = self._find(node.name)
        return self.nodes[node.name]

    @contextmanager
    def restarting_on_exit(self) -> Iterator[None]:
        """Restart any stopped containers when the block exits, even after an error."""
        try:
            yield
        finally:
            self.start(list(self.nodes.values()))

    def start(self, nodes: Sequence[Node]) -> None:
        """Start containers in parallel, without waiting for them to become ready."""
        _in_parallel(lambda node: run(["docker", "start", node.container]), nodes)


def _in_parallel(action: Callable[[Node], object], nodes: Sequence[Node]) -> None:
    with ThreadPoolExecutor(len(nodes)) as pool:
        list(pool.map(action, nodes))


def _configuration(node: Node) -> list[dict[str, object]]:
    try:
        response = requests.get(
            f"{node.url}/v1/operator/raft/configuration", timeout=CONNECT_AND_READ_SECONDS
        )
        return list(response.json()["Servers"]) if response.ok else []
    except (requests.RequestException, ValueError, KeyError, TypeError):
        return []


def _serves_reads(node: Node) -> bool:
    try:
        response = requests.get(
            f"{node.url}/v1/kv/-/ready?consistent", timeout=CONNECT_AND_READ_SECONDS
        )
    except requests.RequestException:
        return False
    return response.status_code in {requests.codes.ok, requests.codes.not_found}
