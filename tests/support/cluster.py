"""Runs kvorum nodes as real processes on localhost, for tests and benchmarks."""

import itertools
import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

import requests

from service.certificates.authority import KEY, Authority
from service.certificates.node_dir import ensure_certificate, tls_settings
from tests.support.polling import WAIT_TIMEOUT_SECONDS, WaitTimeout, wait_until

START_SECONDS = 150.0
"""In a fresh checkout, compiling bytecode at startup can take over a minute on a busy machine."""
REQUEST_SECONDS = 30.0
RELAXED_TIMEOUTS = {"KVORUM_RAFT_ELECTION_TIMEOUT_MS": "3000", "KVORUM_STOP_DEADLINE_MS": "30000"}
"""Settings that keep a busy machine from triggering elections or forced shutdowns.

Failover takes 3 to 6 seconds with these, so the first request after losing a leader can fail.
"""


PORT_BLOCK = 200


@cache
def _own_ports() -> Iterator[int]:
    """Reserve a block of ports for this process, and return an endless cycle over it.

    A port looks free until its node has started, so test processes must not share ports. A process
    owns a block while it listens on the block's first port.
    """
    blocks = range(10_000, 19_000, PORT_BLOCK)
    for number in range(len(blocks)):
        first = blocks[(os.getpid() + number) % len(blocks)]
        with suppress(OSError):
            socket.create_server(("127.0.0.1", first)).detach()
            return itertools.cycle(range(first + 1, first + PORT_BLOCK))
    raise OSError(f"all blocks of {PORT_BLOCK} ports from {blocks.start} are in use")


def free_ports(count: int) -> list[int]:
    """Return unused localhost ports.

    They're below the ephemeral range, so an outgoing connection can't take a stopped node's port.
    """
    found: list[int] = []
    for port in itertools.islice(_own_ports(), PORT_BLOCK - 1):
        with suppress(OSError), socket.create_server(("127.0.0.1", port)):
            found.append(port)
        if len(found) == count:
            return found
    raise OSError(f"no {count} free ports")


def certificate(directory: Path, name: str) -> dict[str, str]:
    """Issue a node certificate from the directory's CA, and return the TLS variables for it."""
    place = directory / "tls"
    place.mkdir(exist_ok=True)
    authority = (Authority.load if (place / KEY).exists() else Authority.create)(place)
    ensure_certificate(authority, name, place / name)
    return {f"KVORUM_{key.upper()}": value for key, value in tls_settings(place / name).items()}


class Host(NamedTuple):
    """Where a node runs.

    :ivar launcher: the words to put before its command, for example to enter a network namespace.
    """

    ip: str = "127.0.0.1"
    launcher: tuple[str, ...] = ()


LOCALHOST = Host()


class Node:
    """A ``kvorum server`` process that logs to ``<directory>/<name>.log``.

    :param settings: additional ``KVORUM_*`` environment variables.
    :param secure: whether to use TLS on the peer port.
    :ivar python: the interpreter of the virtual environment to run kvorum from.
    """

    def __init__(
        self,
        name: str,
        directory: Path,
        *,
        api_port: int,
        peer_port: int,
        initial: str,
        settings: Mapping[str, str],
        secure: bool = True,
        host: Host = LOCALHOST,
    ) -> None:
        self.name = name
        self.host = host
        self.url = f"http://{host.ip}:{api_port}"
        self.peer = f"{host.ip}:{peer_port}"
        self.data_dir = directory / name
        self.log_path = directory / f"{name}.log"
        self.process: subprocess.Popen[bytes] | None = None
        self.python = sys.executable
        self.environ = {
            key: value for key, value in os.environ.items() if not key.startswith("KVORUM_")
        } | {
            "KVORUM_NAME": name,
            "KVORUM_DATA_DIR": str(self.data_dir),
            "KVORUM_API_BIND": f"{host.ip}:{api_port}",
            "KVORUM_PEER_BIND": self.peer,
            "KVORUM_INITIAL_CLUSTER": initial,
            **settings,
        }
        if secure and settings.get("KVORUM_PEER_TLS") != "off":
            self.use_tls()

    def use_tls(self, mode: str = "required") -> None:
        """Enable peer TLS the next time the node starts.

        :param mode: the value for the ``peer_tls`` setting.
        """
        self.environ |= certificate(self.log_path.parent, self.name) | {"KVORUM_PEER_TLS": mode}

    def start(self) -> None:
        """Start the node without waiting for it to become ready.

        It runs outside the checkout because Gunicorn puts the working directory first on the import
        path.
        """
        command = [*self.host.launcher, Path(self.python).with_name("kvorum"), "server"]
        with self.log_path.open("ab") as log:
            self.process = subprocess.Popen(
                command, cwd=self.log_path.parent, env=self.environ, stdout=log, stderr=log
            )

    def ready(self) -> bool:
        """Return whether ``/readyz`` succeeds."""
        return requests.get(f"{self.url}/readyz", timeout=5).status_code == 200

    def log(self) -> str:
        """Return the node's log output so far."""
        return self.log_path.read_text(errors="replace") if self.log_path.exists() else ""

    def pids(self) -> list[int]:
        """Return the supervisor's PID, followed by those of its descendants."""
        if self.process is None or self.process.poll() is not None:
            return []
        found = [self.process.pid]
        for pid in found:
            with suppress(OSError):
                for thread in Path(f"/proc/{pid}/task").iterdir():
                    found += [int(child) for child in (thread / "children").read_text().split()]
        return found

    def agent_pid(self) -> int:
        """Return the agent's PID."""
        return next(pid for pid in self.pids() if "service.agent" in command_line(pid))

    def worker_pids(self) -> list[int]:
        """Return the PIDs of the Gunicorn workers."""
        masters = [pid for pid in self.pids()[1:] if "gunicorn" in command_line(pid)]
        return [pid for pid in masters if parent(pid) in masters]

    def kill(self) -> None:
        """Send SIGKILL to all the node's processes, and wait until they release their files."""
        pids = self.pids()
        for pid in reversed(pids):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self.wait()
        wait_until(lambda: not any(map(_has_files, pids)), f"the processes of {self.name} end")

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Suspend the agent during the block. Incoming data queues up in its sockets."""
        agent = self.agent_pid()
        os.kill(agent, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(agent, signal.SIGCONT)

    def terminate(self) -> int:
        """Send SIGTERM to the supervisor, and return its exit code."""
        if self.process is not None and self.process.poll() is None:
            self.process.terminate()
        return self.wait()

    def ended(self) -> bool:
        """Return whether the node was started and has since exited."""
        return self.process is not None and self.process.poll() is not None

    def wait(self, seconds: float = WAIT_TIMEOUT_SECONDS) -> int:
        """Wait for the node to exit, and return its exit code."""
        if self.process is None:
            raise AssertionError(f"{self.name} was never started")
        return self.process.wait(seconds)

    def get(
        self, key: str, query: str = "raw", seconds: float = REQUEST_SECONDS
    ) -> requests.Response:
        """Read a key."""
        return requests.get(f"{self.url}/v1/kv/{key}?{query}", timeout=seconds)

    def put(
        self, key: str, value: bytes, query: str = "", seconds: float = REQUEST_SECONDS
    ) -> requests.Response:
        """Write a key, without retrying."""
        return requests.put(f"{self.url}/v1/kv/{key}?{query}", data=value, timeout=seconds)

    def store(self, key: str, value: bytes) -> None:
        """Write a key, retrying until it succeeds. Use this after a failover."""
        wait_until(lambda: self.put(key, value).text == "true", f"{self.name} writes {key}")

    def wipe(self) -> None:
        """Delete a stopped node's data directory."""
        shutil.rmtree(self.data_dir)

    def compare_replicas(self) -> str:
        """Return whether the members' states are ``equal`` or ``different``.

        An incomplete check is repeated, since one that the leader starts on its own cancels ours.
        """
        url = f"{self.url}/v1/cluster/check"

        def check() -> str | None:
            started = requests.post(url, timeout=30)
            started.raise_for_status()
            query = {"at": started.json()["index"]}

            def result() -> str | None:
                response = requests.get(url, query, timeout=30)
                response.raise_for_status()
                verdict: str = response.json()["verdict"]
                return None if verdict == "computing" else verdict

            verdict: str = wait_until(result, "the check ends")
            return None if verdict == "incomplete" else verdict

        return str(wait_until(check, "a check completes"))

    def members(self, query: str = "") -> list[dict[str, Any]]:
        """Return the cluster members, or an empty list on an error response."""
        response = requests.get(f"{self.url}/v1/cluster/members?{query}", timeout=20)
        listed: list[dict[str, Any]] = (
            response.json()["members"] if response.status_code == 200 else []
        )
        return listed

    def suffrages(self) -> dict[str, str]:
        """Map each member's name to its suffrage, such as ``voter``."""
        return {member["name"]: member["suffrage"] for member in self.members()}

    def unready_reason(self) -> str:
        """Return why the node isn't ready, or an empty string if it is."""
        response = requests.get(f"{self.url}/readyz", timeout=REQUEST_SECONDS)
        return response.text if response.status_code == 503 else ""

    def status(self) -> dict[str, Any]:
        """Return the response from ``/v1/cluster/status``."""
        url = f"{self.url}/v1/cluster/status"
        response: dict[str, Any] = requests.get(url, timeout=REQUEST_SECONDS).json()
        return response


class Cluster:
    """Nodes n1, n2, and so on, configured as a cluster. Call :meth:`start_all` to start them.

    :param directory: where to store data and logs.
    :param count: the number of nodes.
    :param settings: ``KVORUM_*`` environment variables for every node.
    :param secure: whether to use TLS on the peer port.
    :param prefix: the prefix for node names.
    :param hosts: where each node runs, if not on localhost.
    :ivar token: the ACL token that :meth:`leader` uses, if any.
    """

    token: str | None = None

    def __init__(
        self,
        directory: Path,
        count: int = 3,
        settings: Mapping[str, str] | None = None,
        *,
        secure: bool = True,
        prefix: str = "n",
        hosts: Sequence[Host] = (),
    ) -> None:
        directory = self.directory = directory.absolute()
        self.settings = dict(settings or {})
        self._secure = secure
        ports = free_ports(2 * count)
        names = [f"{prefix}{number}" for number in range(1, count + 1)]
        hosts = hosts or [LOCALHOST] * count
        initial = ",".join(
            f"{name}=http://{host.ip}:{port}"
            for name, host, port in zip(names, hosts, ports[count:], strict=True)
        )
        self.nodes = [
            Node(
                name,
                directory,
                api_port=api,
                peer_port=peer,
                initial=initial,
                settings=settings or {},
                secure=secure,
                host=host,
            )
            for name, host, api, peer in zip(
                names, hosts, ports[:count], ports[count:], strict=True
            )
        ]

    def new_joining_node(self, name: str, join: str, **settings: str) -> Node:
        """Create a node that will join the cluster once it's started.

        :param join: the address of an existing member.
        """
        api, peer = free_ports(2)
        more = {**self.settings, "KVORUM_JOIN": join, **settings}
        node = Node(
            name,
            self.directory,
            api_port=api,
            peer_port=peer,
            initial="",
            settings=more,
            secure=self._secure,
        )
        self.nodes.append(node)
        return node

    def start_all(self) -> None:
        """Start any stopped nodes, and wait until all nodes are ready."""
        for node in self.nodes:
            if node.process is None or node.process.poll() is not None:
                node.start()
        self.wait_ready()

    def wait_ready(self) -> None:
        """Wait until every node is ready."""
        for node in self.nodes:
            try:
                wait_until(node.ready, f"{node.name} is ready", START_SECONDS)
            except WaitTimeout as error:
                raise WaitTimeout(f"{error}; its log ends with: {node.log()[-2000:]}") from None

    def stop_all(self) -> None:
        """Shut down all nodes gracefully, killing any that take more than 20 seconds."""
        started = [
            node for node in self.nodes if node.process is not None and node.process.poll() is None
        ]
        for node in started:
            node.process.terminate()  # type: ignore[union-attr]  # checked above
        for node in started:
            try:
                node.wait(20)
            except subprocess.TimeoutExpired:
                node.kill()

    def kill_all(self) -> None:
        """Kill all nodes. This skips the leadership transfer, which speeds up teardown."""
        for node in self.nodes:
            if node.process is not None:
                node.kill()

    def leader(self) -> Node:
        """Wait until a running node is reported as the leader, and return it."""

        def find() -> Node | None:
            for node in self.nodes:
                if node.process is None or node.process.poll() is not None:
                    continue
                with suppress(requests.RequestException, ValueError):
                    servers = requests.get(
                        f"{node.url}/v1/operator/raft/configuration",
                        headers={"X-Consul-Token": self.token},
                        timeout=2,
                    ).json()["Servers"]
                    names = [server["Node"] for server in servers if server["Leader"]]
                    if found := next(
                        (
                            node
                            for node in self.nodes
                            if node.name in names and node.process and node.process.poll() is None
                        ),
                        None,
                    ):
                        return found
            return None

        leader: Node = wait_until(find, "a leader is known")
        return leader

    def transfer_leadership(self, node: Node) -> None:
        """Make ``node`` the leader, retrying until the transfer succeeds."""

        def leads() -> bool:
            if self.leader() is not node:
                requests.post(f"{self.leader().url}/v1/cluster/transfer?to={node.name}", timeout=30)
            return self.leader() is node

        wait_until(leads, f"{node.name} leads")

    def kill_follower(self) -> Node:
        """Kill a follower, wait until the leader considers it unreachable, and return it.

        Until an election timeout passes, the leader would still store snapshots for the follower.
        """
        lost = self.followers()[0]
        timeout_ms = int(RELAXED_TIMEOUTS["KVORUM_RAFT_ELECTION_TIMEOUT_MS"])
        lost.kill()
        wait_until(
            lambda: any(
                (peer["last_contact_ms"] or 0) > timeout_ms
                for peer in self.leader().status()["peers"]
            ),
            f"the leader misses {lost.name}",
        )
        return lost

    def followers(self) -> list[Node]:
        """Return all running nodes except the leader."""
        leader = self.leader()
        return [
            node
            for node in self.nodes
            if node is not leader and node.process and node.process.poll() is None
        ]


@contextmanager
def running(
    directory: Path, count: int = 3, settings: Mapping[str, str] | None = None
) -> Iterator[Cluster]:
    """Run a cluster during the block. Multi-node clusters use :data:`RELAXED_TIMEOUTS`."""
    cluster = Cluster(
        directory, count, {**(RELAXED_TIMEOUTS if count > 1 else {}), **(settings or {})}
    )
    try:
        cluster.start_all()
        yield cluster
    finally:
        cluster.kill_all()


def _has_files(pid: int) -> bool:
    """Return whether a process may have open files, as a zombie does until all threads exit."""
    try:
        return alive(pid) or len(list(Path(f"/proc/{pid}/task").iterdir())) > 1
    except OSError:
        return False


def command_line(pid: int) -> str:
    """Return a process's command line, or an empty string if it has exited."""
    try:
        return Path(f"/proc/{pid}/cmdline").read_text().replace("\0", " ")
    except OSError:
        return ""


def connection_owners(pids: Iterable[int], local_port: int, remote_port: int) -> set[int]:
    """Return which of these processes hold the IPv4 TCP connection between two ports."""
    rows = map(str.split, Path("/proc/net/tcp").read_text().splitlines())
    sockets = {
        f"socket:[{row[9]}]"
        for row in rows
        if row[1].endswith(f":{local_port:04X}") and row[2].endswith(f":{remote_port:04X}")
    }
    owners = set()
    for pid in pids:
        for descriptor in Path(f"/proc/{pid}/fd").iterdir():
            with suppress(FileNotFoundError):  # closed since the directory was listed
                if str(descriptor.readlink()) in sockets:
                    owners.add(pid)
    return owners


def parent(pid: int) -> int:
    """Return a process's parent PID, or 0 if it has exited."""
    try:
        return int(Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[1])
    except OSError:
        return 0


def alive(pid: int) -> bool:
    """Return whether a process exists and isn't a zombie."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[0] != "Z"
    except OSError:
        return False


def total_cpu_seconds(pids: Iterable[int]) -> float:
    """Return the combined CPU time of these processes, skipping any that have exited."""
    used = 0
    for pid in pids:
        with suppress(OSError):
            fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
            used += int(fields[11]) + int(fields[12])
    return used / os.sysconf("SC_CLK_TCK")
