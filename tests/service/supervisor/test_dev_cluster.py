"""The ``kvorum dev`` cluster launcher, tested with stub nodes."""

import json
import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from itertools import islice
from pathlib import Path
from typing import Any

import pytest

from kvorum import Client
from kvorum.errors import KvorumError
from service.store.reader import Reader
from service.store.rows.acl import read_mode
from service.supervisor.dev_cluster import ClusterFailed, PlanInvalid, plan_cluster
from service.supervisor.listening import AddressInUse
from service.supervisor.processes import child_pids
from tests.support.polling import wait_until

pytestmark = pytest.mark.processes
Alive = Callable[[int], bool]
STAND_INS = Path(__file__).parent / "stand_ins"
WAIT_SECONDS = 60.0
NONE_PENDING = "ShdPnd:\t0000000000000000"


class Cluster:
    """A running loopback cluster and the nodes that it printed.

    :param before: a wrapper command to prepend.
    """

    def __init__(
        self, directory: Path, port: int, nodes: int, before: Sequence[str], **environ: str
    ) -> None:
        self.directory = directory
        self.events = directory / "events"
        stand_ins = [
            f"STAND_IN_EVENTS={self.events}",
            *(f"{name}={value}" for name, value in environ.items()),
        ]
        self.process = subprocess.Popen(
            [
                *before,
                sys.executable,
                str(STAND_INS / "cluster.py"),
                str(directory / "cluster"),
                str(port),
                str(nodes),
                *stand_ins,
            ],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        self.nodes: list[dict[str, Any]] = []
        self._count = nodes

    def wait_ready(self) -> None:
        """Read one line of JSON per node."""
        assert self.process.stdout is not None
        for _node in range(self._count):
            line = self.process.stdout.readline()
            assert line, self.process.communicate()[1]
            self.nodes.append(json.loads(line))

    def pids(self) -> list[int]:
        """Every process of every node."""
        return [
            pid
            for node in self.nodes
            for pid in (node["pids"]["supervisor"], node["pids"]["agent"], *node["pids"]["workers"])
        ]

    def deliver(self, name: str, sender: str) -> None:
        """Send a signal from the command's parent or another process, and wait for its receipt."""
        if sender == "parent":
            self.process.send_signal(signal.Signals[f"SIG{name}"])
        else:
            subprocess.run(["sh", "-c", f"kill -{name} {self.process.pid}"], check=True)
        status = Path(f"/proc/{self.process.pid}/status")
        wait_until(
            lambda: self.process.poll() is not None or NONE_PENDING in status.read_text(),
            "the signal's receipt",
        )

    def finish(self) -> tuple[int, str]:
        """Wait for the command to exit, and return its exit code and messages."""
        _output, told = self.process.communicate(timeout=WAIT_SECONDS)
        return self.process.returncode, told


@pytest.fixture
def start_cluster(tmp_path: Path, port: int) -> Iterator[Callable[..., Cluster]]:
    """Return a cluster factory, and kill leftover processes after the test."""
    started: list[Cluster] = []

    def start(nodes: int = 2, before: Sequence[str] = (), **environ: str) -> Cluster:
        started.append(Cluster(tmp_path, port, nodes, before, **environ))
        return started[-1]

    yield start
    for cluster in started:
        if cluster.process.poll() is None:
            cluster.process.kill()
            cluster.process.communicate()


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGHUP])
def test_cluster_prints_its_nodes_and_cleans_up_at_the_stop(
    start_cluster: Callable[..., Cluster], alive: Alive, port: int, number: signal.Signals
) -> None:
    """Both Ctrl-C and closing the terminal stop all nodes with exit code 0."""
    cluster = start_cluster()
    cluster.wait_ready()
    assert [set(node) for node in cluster.nodes] == [
        {"name", "api", "peer", "data_dir", "argv", "env", "pids"}
    ] * 2
    assert [node["api"] for node in cluster.nodes] == [
        f"http://127.0.0.1:{port}",
        f"http://127.0.0.1:{port + 1}",
    ]
    assert [node["peer"] for node in cluster.nodes] == [
        f"https://127.0.0.1:{port - 200}",
        f"https://127.0.0.1:{port - 199}",
    ]
    assert all(len(node["pids"]["workers"]) == 1 for node in cluster.nodes)
    assert all(alive(pid) for pid in cluster.pids())
    cluster.process.send_signal(number)
    code, told = cluster.finish()
    assert code == 0, told
    assert not any(alive(pid) for pid in cluster.pids())


def test_a_hangup_does_not_stop_a_cluster_under_nohup(
    start_cluster: Callable[..., Cluster], alive: Alive
) -> None:
    """SIGHUP is delivered before SIGUSR1, so a response to SIGUSR1 shows that it had no effect."""
    cluster = start_cluster(before=["nohup"])
    cluster.wait_ready()
    cluster.process.send_signal(signal.SIGHUP)
    cluster.process.send_signal(signal.SIGUSR1)
    assert cluster.process.stderr is not None
    assert any("nothing to restart" in line for line in cluster.process.stderr)
    assert all(alive(pid) for pid in cluster.pids())
    cluster.process.terminate()
    assert cluster.finish()[0] == 0
    assert not any(alive(pid) for pid in cluster.pids())


@pytest.mark.parametrize("unbuffered", ["", "1"], ids=["buffered", "unbuffered"])
def test_the_real_command_stops_cleanly_after_failing_to_print(
    tmp_path: Path, port: int, unbuffered: str
) -> None:
    """The failed write isn't attempted again at exit, which would change the exit code."""
    options = ["--nodes", "1", "--port", str(port), "--data-dir", str(tmp_path)]
    with (
        Path("/dev/full").open("wb") as full,
        subprocess.Popen(
            [sys.executable, "-m", "kvorum", "dev", *options],
            env=os.environ | {"PYTHONUNBUFFERED": unbuffered},
            stdout=full,
            stderr=subprocess.PIPE,
            text=True,
        ) as process,
    ):
        try:
            assert process.stderr is not None
            assert any(line.endswith(" is ready\n") for line in process.stderr)
        finally:
            process.terminate()
        _output, messages = process.communicate(timeout=WAIT_SECONDS)
    assert process.returncode == 0, messages


@contextmanager
def real_cluster(directory: Path, port: int) -> Iterator[str]:
    """Run ``kvorum dev`` with two nodes, and yield everything that it printed while starting."""
    options = ["--nodes", "2", "--port", str(port), "--data-dir", str(directory)]
    with subprocess.Popen(
        [sys.executable, "-m", "kvorum", "dev", *options],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as process:
        try:
            assert process.stdout is not None
            printed = ""
            while "Press Ctrl-C" not in printed:
                line = process.stdout.readline()
                assert line, printed
                printed += line
            yield printed
        finally:
            process.terminate()
            process.communicate(timeout=WAIT_SECONDS)


def test_the_cluster_starts_without_a_removed_node_and_can_add_it_again(
    tmp_path: Path, port: int
) -> None:
    address = f"127.0.0.1:{port - 199}"
    with Client(f"127.0.0.1:{port}") as first, Client(f"127.0.0.1:{port + 1}") as second:
        with real_cluster(tmp_path, port):
            first.remove_member("n2")
            wait_until(lambda: second.status()["node"]["condition"] == "removed", "the removal")
        with real_cluster(tmp_path, port) as printed:
            assert "n2 was removed from the cluster" in printed
            assert f"delete {tmp_path}/n2 and {tmp_path}/tls/n2," in printed
            assert f"KVORUM_HTTP_ADDR=http://127.0.0.1:{port}\n" in printed
            first.put("greeting", "hello")
        shutil.rmtree(tmp_path / "n2")
        shutil.rmtree(tmp_path / "tls/n2")
        with real_cluster(tmp_path, port) as printed:
            assert f"to add it, run: kvorum member add n2 {address}" in printed
            first.add_member("n2", address)
            wait_until(lambda: second.ready()[0], "the added node")


@pytest.mark.parametrize("stream", ["1", "2"], ids=["stdout", "stderr"])
def test_the_nodes_keep_running_if_the_command_cannot_print(
    start_cluster: Callable[..., Cluster], alive: Alive, stream: str
) -> None:
    """Every write to /dev/full fails, as it does to a closed terminal or pipe."""
    cluster = start_cluster(before=["sh", "-c", f'exec "$@" {stream}>/dev/full', "sh"])
    if stream == "2":
        cluster.wait_ready()
    else:
        assert cluster.process.stderr is not None
        ready = (line for line in cluster.process.stderr if line.endswith(" is ready\n"))
        assert len(list(islice(ready, 2))) == 2
    first, second = child_pids(cluster.process.pid)
    os.kill(first, signal.SIGKILL)

    def is_restarted() -> bool:
        assert cluster.process.poll() is None
        cluster.process.send_signal(signal.SIGUSR1)
        return cluster.events.read_text().count("web pid") == 3

    wait_until(is_restarted, "the restarted node")
    assert alive(second)
    cluster.process.terminate()
    cluster.finish()
    assert "the node has stopped" in (cluster.directory / "cluster/n2/node.log").read_text()


@pytest.mark.parametrize(
    ("name", "senders", "ending"),
    [
        pytest.param("TERM", "other parent", "stopped", id="make forwards kill %1"),
        pytest.param("TERM", "parent other", "stopped", id="the forwarded signal is first"),
        pytest.param("HUP", "other other", "stopped", id="the terminal closes"),
        pytest.param("INT", "other other", "killing the remaining nodes", id="Ctrl-C twice"),
        pytest.param("TERM", "parent parent", "killing the remaining nodes", id="kill twice"),
    ],
)
def test_only_a_deliberate_second_signal_kills_the_nodes(
    start_cluster: Callable[..., Cluster], name: str, senders: str, ending: str
) -> None:
    """The node is frozen, so that it's still running when the second signal arrives."""
    cluster = start_cluster(nodes=1)
    cluster.wait_ready()
    supervisor = cluster.nodes[0]["pids"]["supervisor"]
    os.kill(supervisor, signal.SIGSTOP)
    for sender in senders.split():
        cluster.deliver(name, sender)
    with suppress(ProcessLookupError):
        os.kill(supervisor, signal.SIGCONT)
    code, told = cluster.finish()
    assert (code, told.splitlines()[-1]) == (0, ending)


def test_the_printed_command_restarts_a_node(
    start_cluster: Callable[..., Cluster], alive: Alive
) -> None:
    """The restarted node also stops with the cluster."""
    cluster = start_cluster()
    cluster.wait_ready()
    assert cluster.process.stderr is not None
    os.kill(cluster.nodes[0]["pids"]["agent"], signal.SIGKILL)
    lines = (line.strip() for line in cluster.process.stderr if not line.startswith("waiting"))
    assert next(lines).endswith(" is ready")
    hint = next(line for line in lines if line.startswith("to restart"))
    subprocess.run(["sh", "-c", hint.partition("run: ")[2]], check=True)
    pid = int(next(lines).removeprefix("restarted n1 with pid "))
    wait_until(lambda: cluster.events.read_text().count("web pid") == 3, "the restarted node")
    cluster.process.terminate()
    assert (cluster.finish()[0], alive(pid)) == (0, False)


def test_dead_node_is_reported_even_during_the_stop(
    start_cluster: Callable[..., Cluster], alive: Alive
) -> None:
    cluster = start_cluster()
    cluster.wait_ready()
    cluster.process.send_signal(signal.SIGSTOP)
    os.kill(cluster.nodes[1]["pids"]["agent"], signal.SIGKILL)
    wait_until(lambda: not alive(cluster.nodes[1]["pids"]["supervisor"]), "the node's end")
    cluster.process.send_signal(signal.SIGTERM)
    cluster.process.send_signal(signal.SIGCONT)
    code, told = cluster.finish()
    assert code == 0
    assert "n2 exited with exit code 5; not restarting it" in told


def test_the_command_ends_when_no_node_is_left(start_cluster: Callable[..., Cluster]) -> None:
    cluster = start_cluster(nodes=1)
    cluster.wait_ready()
    os.kill(cluster.nodes[0]["pids"]["agent"], signal.SIGKILL)
    code, told = cluster.finish()
    assert code == 1
    assert "n1 exited with exit code 5" in told


def test_a_node_that_can_not_start_fails_the_cluster(start_cluster: Callable[..., Cluster]) -> None:
    cluster = start_cluster(STAND_IN_AGENT="exit 3")
    code, told = cluster.finish()
    assert code == 1
    assert "exited with exit code 3 before it was ready" in told
    assert "the agent exited unexpectedly" in told


def test_the_nodes_know_the_command_that_restarts_them(tmp_path: Path, port: int) -> None:
    """The web UI and ``kvorum status`` can suggest the signal that restarts a killed node."""
    (settings,) = plan_cluster(1, tmp_path, port, {}).settings
    assert settings.start_command == f"kill -USR1 {os.getpid()}"


def test_a_cluster_in_a_container_is_usable_from_the_host(tmp_path: Path, port: int) -> None:
    (settings,) = plan_cluster(1, tmp_path, port, {}, container="box").settings
    assert (settings.api_bind, settings.api_advertise) == (f"0.0.0.0:{port}", f"127.0.0.1:{port}")
    assert settings.peer_bind.startswith("127.0.0.1:")
    assert settings.start_command == f"docker exec box sh -c 'kill -USR1 {os.getpid()}'"


def test_port_in_use_fails_before_anything_is_created(tmp_path: Path, port: int) -> None:
    with (
        socket.create_server(("127.0.0.1", port)),
        pytest.raises(AddressInUse, match=rf"can't listen on 127\.0\.0\.1:{port}"),
    ):
        plan_cluster(1, tmp_path / "cluster", port, {})
    assert not (tmp_path / "cluster").exists()


@pytest.mark.parametrize(
    ("nodes", "port", "expected"),
    [(0, 8501, "0 nodes"), (10, 8501, "10 nodes"), (3, 80, "port 80"), (3, 65_534, "port 65534")],
)
def test_error_for_an_out_of_range_node_count_or_port_quotes_the_value(
    tmp_path: Path, nodes: int, port: int, expected: str
) -> None:
    with pytest.raises(PlanInvalid, match=expected):
        plan_cluster(nodes, tmp_path, port, {})


def test_directory_of_a_different_cluster_layout_is_refused(tmp_path: Path, port: int) -> None:
    (tmp_path / "cluster.json").write_text('{"nodes": 3, "port": 8501}')
    with pytest.raises(ClusterFailed, match="this cluster, use --nodes 3 --port 8501"):
        plan_cluster(1, tmp_path, port, {})
    (tmp_path / "cluster.json").write_text("{")
    with pytest.raises(KvorumError, match="can't be read"):
        plan_cluster(1, tmp_path, port, {})


def test_nodes_share_environment_settings_but_keep_their_own_names_and_sockets(
    tmp_path: Path, port: int
) -> None:
    plan = plan_cluster(
        3,
        tmp_path,
        port,
        {
            "KVORUM_RAFT_TICK_MS": "10",
            "KVORUM_NAME": "other",
            "KVORUM_SOCKET_PATH": "/tmp/one.sock",
        },
    )
    assert {settings.raft_tick_ms for settings in plan.settings} == {10}
    assert [settings.name for settings in plan.settings] == ["n1", "n2", "n3"]
    assert len({settings.socket_path for settings in plan.settings}) == 3


def test_new_acl_settings_can_be_applied_while_the_cluster_waits(tmp_path: Path, port: int) -> None:
    """The advice appears while the nodes can still be reached, and before they're announced."""
    with real_cluster(tmp_path, port), closing(Reader(tmp_path / "n1")) as state:
        # Until then, the cluster would adopt the new settings as its first mode.
        wait_until(lambda: state.tables(read_mode)[0] is not None, "the ACL mode is stored")
    kvorum = [sys.executable, "-m", "kvorum"]
    with subprocess.Popen(
        [*kvorum, "dev", "--nodes", "2", "--port", str(port), "--data-dir", str(tmp_path)],
        env=os.environ | {"KVORUM_ACL_ENABLED": "true", "KVORUM_ACL_DEFAULT_POLICY": "deny"},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as process:
        try:
            assert process.stdout is not None
            line = next(it for it in process.stdout if "acl enable" in it or "Press Ctrl-C" in it)
            assert "run 'kvorum acl enable'" in line
            subprocess.run([*kvorum, "acl", "enable", "--addr", f"127.0.0.1:{port}"], check=True)
            assert any("Press Ctrl-C" in line for line in process.stdout)
        finally:
            process.terminate()
            process.communicate(timeout=WAIT_SECONDS)
