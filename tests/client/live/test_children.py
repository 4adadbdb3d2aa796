"""An unregistered child follows its parent's settings, and runs the callbacks that it adds."""

import os
import re
import signal
import stat
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.live_shop import kill_group
from tests.support.polling import wait_until
from tests.support.settings_node import FakeSettingsNode

pytestmark = pytest.mark.processes
METHODS = ["fork", "forkserver", "preloaded forkserver", "spawn"]

APPLICATION = """
import dataclasses, logging, os, pathlib, threading, kvorum

@dataclasses.dataclass
class App:
    pool_size: int

    def __post_init__(self):
        validating()

validating = int
timings = kvorum.Timings(60, 60, backoff_seconds=0.05)
if os.environ.get("SHORT_START"):
    timings = dataclasses.replace(timings, start_seconds=1)
if os.environ.get("SHORT_LEASE"):
    timings = dataclasses.replace(timings, canary_seconds=2, report_seconds=0.2)
settings = kvorum.settings(App, "shop/", timings=timings)
other = kvorum.settings(dataclasses.make_dataclass("Other", []), "shop/", timings=timings)
calls, unlucky, gate = [], [13], threading.Event()
gate.set()

@settings.on_change
def resize(old, new):
    calls.append((old.pool_size, new.pool_size))
    gate.wait()
    if new.pool_size in unlucky:
        raise kvorum.Invalid("pool_size", "is unlucky")

def enter_lifespan():
    import asyncio, kvorum.asgi
    async def starting(scope, receive, send):
        entered.set()
        await asyncio.Event().wait()
    call = kvorum.asgi.KvorumMiddleware(starting)({"type": "lifespan", "asgi": {}}, None, None)
    entered = threading.Event()
    threading.Thread(target=asyncio.run, args=[call], daemon=True).start()
    entered.wait()

def add_async_callback():
    import kvorum.live.typed
    kvorum.live.typed._LOOP_WAIT_SECONDS = 3600
    @settings.on_change
    async def record(old, new):
        calls.append("async")

def evaluate(code):
    return repr(eval(code))

def read_beside_a_stuck_validator():
    global validating
    started = threading.Event()
    validating = lambda: (started.set(), threading.Event().wait())
    settings.on_change(lambda old, new: None)  # so that even a forked child polls
    print("waiting", flush=True)
    started.wait()
    return settings.current.pool_size

def outlive_parent():
    while True:
        print(settings.current.pool_size, settings.source, calls, flush=True)
        threading.Event().wait(0.05)

def outlive_parent_without_reading():
    while True:
        print(calls[-1:], flush=True)
        threading.Event().wait(0.05)
"""
MAIN = """
import multiprocessing, sys

if __name__ == "__main__":
    import application, kvorum
    *options, method = sys.argv[1].split()
    if "unregistered" not in options:
        kvorum.register()
    if "lifespan" in options:
        application.enter_lifespan()
    context = multiprocessing.get_context(method)
    context.set_forkserver_preload(["application"] * options.count("preloaded"))
    pool = context.Pool(1)
    for line in sys.stdin:
        where, code = line.split(maxsplit=1)
        if where == "parent":
            print(application.evaluate(code), flush=True)
        elif where == "child":
            print(pool.apply(application.evaluate, [code]), flush=True)
        elif where == "new":
            with context.Pool(1) as new:
                print(new.apply(application.evaluate, [code]), flush=True)
        else:
            context.Process(target=getattr(application, code.strip())).start()
"""
STATE = "settings.current.pool_size, settings.source"


class Program:
    """A process with a long-lived pool, either of which evaluates expressions."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process

    def ask(self, where: str, code: str) -> str:
        """Return the value of an expression in the ``parent``, its ``child``, or a ``new`` one."""
        print(where, code, file=self.process.stdin, flush=True)
        return self.process.stdout.readline().strip()

    def reaches(self, where: str, code: str, expected: object) -> None:
        """Wait for an expression to have a value."""
        wait_until(lambda: self.ask(where, code) == repr(expected), f"{code} is {expected}")


Start = Callable[..., Program]


@pytest.fixture
def node() -> Iterator[FakeSettingsNode]:
    """A fake node with ``pool_size`` set to 1."""
    with FakeSettingsNode(pool_size=1) as made:
        yield made


@pytest.fixture
def start(node: FakeSettingsNode, tmp_path: Path) -> Iterator[Start]:
    """Return a function that starts a program, and waits until its child has loaded settings."""
    (tmp_path / "application.py").write_text(APPLICATION)
    (tmp_path / "main.py").write_text(MAIN)

    def run(method: str, **environ: str) -> Program:
        environ.setdefault("KVORUM_COPY_DIR", str(tmp_path / "cache"))
        environ["KVORUM_HTTP_ADDR"] = node.url
        command = [sys.executable, "main.py", method]
        pipes = dict.fromkeys(("stdin", "stdout"), subprocess.PIPE)
        made = subprocess.Popen(
            command, cwd=tmp_path, env=environ, text=True, process_group=0, **pipes
        )
        stack.enter_context(made)
        stack.callback(kill_group, made.pid)
        program = Program(made)
        assert program.ask("child", "settings.current.pool_size") == "1"
        return program

    with ExitStack() as stack:
        yield run


@pytest.mark.parametrize("method", METHODS)
def test_a_child_follows_changes_canaries_and_outages(
    node: FakeSettingsNode, start: Start, method: str
) -> None:
    """It needs no connection or report of its own."""
    program = start(method)
    revision = node.write(pool_size=2)
    program.reaches("child", f"{STATE}, settings.index", (2, "cluster", revision))
    node.begin(pool_size=3)
    program.reaches("child", STATE, (3, "trial"))
    assert program.ask("new", STATE) == "(3, 'trial')"
    node.end()
    program.reaches("child", STATE, (2, "cluster"))
    node.refused = ("/",)
    program.ask("parent", "settings._watcher.retry()")
    program.reaches("child", STATE, (2, "stale"))
    node.refused = ()
    program.reaches("child", STATE, (2, "cluster"))
    assert len({report["ID"] for report in node.reports if "Goodbye" not in report}) == 2


def test_a_forked_child_only_runs_the_callbacks_that_it_adds(
    node: FakeSettingsNode, start: Start
) -> None:
    """The parent's may start or stop its siblings. Until it adds one, it has no thread."""
    program = start("fork")
    node.write(pool_size=2)
    program.reaches("child", STATE, (2, "cluster"))
    assert program.ask("child", "calls, threading.active_count()") == "([], 1)"
    program.ask("child", "settings.on_change(lambda old, new: calls.append(new.pool_size))")
    program.reaches("child", "calls", [2])
    node.write(pool_size=3)
    program.reaches("child", "calls", [2, 3])


@pytest.mark.parametrize("method", [*METHODS[1:], "unregistered preloaded forkserver"])
def test_a_child_runs_the_callbacks_of_the_modules_that_it_imports(
    node: FakeSettingsNode, start: Start, method: str
) -> None:
    """Its tasks may only use an engine, and never read the settings."""
    program = start(method)
    node.write(pool_size=2)
    program.reaches("child", "calls", [(1, 2)])
    assert program.ask("new", "calls") == str([(1, 2)] * ("preloaded" in method))


@pytest.mark.parametrize("method", METHODS[1:])
def test_a_childs_callback_neither_rejects_nor_delays_a_change(
    node: FakeSettingsNode, start: Start, method: str
) -> None:
    """It may be meant for the parent. After a failure, it gets the last values that it applied."""
    program = start(method)
    program.ask("child", "unlucky.append(2)")
    node.write(pool_size=2)
    program.reaches("child", f"calls, {STATE}", ([(1, 2)], 2, "cluster"))
    program.ask("child", "gate.clear()")
    node.write(pool_size=3)
    program.reaches("child", "calls", [(1, 2), (1, 3)])
    node.write(pool_size=4)
    program.reaches("child", STATE, (4, "cluster"))
    program.ask("child", "gate.set()")
    program.reaches("child", "calls", [(1, 2), (1, 3), (3, 4)])


def test_an_async_callback_does_not_wait_for_a_loop_in_a_child(
    node: FakeSettingsNode, start: Start
) -> None:
    program = start("fork")
    program.ask("child", "add_async_callback()")
    node.write(pool_size=2)
    program.reaches("child", "calls", ["async"])


def test_a_supervisor_does_not_decide_for_the_workers_that_it_spawns(
    node: FakeSettingsNode, start: Start
) -> None:
    """Its callback fails if it needs something that only workers have, such as a pool."""
    program = start("unregistered spawn")
    program.ask("parent", "unlucky.append(2)")
    node.write(pool_size=2)
    program.reaches("parent", f"calls, {STATE}", ([(1, 2)], 1, "cluster"))
    program.reaches("child", f"calls, {STATE}", ([(1, 2)], 2, "cluster"))
    assert program.ask("new", STATE) == "(2, 'cluster')"
    node.write(pool_size=13)
    program.reaches("child", f"calls, {STATE}", ([(1, 2), (2, 13)], 2, "cluster"))


def test_a_spawned_child_without_a_disk_cache_starts_in_an_outage(
    node: FakeSettingsNode, start: Start
) -> None:
    """Its parent has valid settings, and a pool would otherwise break."""
    program = start("unregistered spawn", KVORUM_COPY_DIR="/dev/null/cache", SHORT_START="1")
    node.refused = ("/",)
    assert program.ask("process", "outlive_parent").startswith("1 copy")


@pytest.mark.parametrize("method", ["fork", "forkserver", "preloaded forkserver", "lifespan spawn"])
def test_a_pool_tests_canary_values_if_its_parent_registers_later(
    node: FakeSettingsNode, start: Start, method: str
) -> None:
    program = start(f"unregistered {method}")
    program.ask("parent", "kvorum.register()")
    node.begin(pool_size=3)
    program.reaches("child", STATE, (3, "trial"))


def test_a_child_tells_apart_two_classes_with_one_name(
    node: FakeSettingsNode, start: Start
) -> None:
    program = start("spawn")
    model = 'dataclasses.make_dataclass("App", [("limit", int, 0)])'
    for where in "parent", "child":
        program.ask(where, f"globals().update(second=kvorum.settings({model}, 'shop/'))")
    node.write(pool_size="typo", limit=7)
    program.reaches("child", "second.current.limit", 7)


@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_a_reader_does_not_wait_for_another_threads_update(
    node: FakeSettingsNode, start: Start, method: str
) -> None:
    """That thread may need a lock that the reader holds."""
    program = start(method)
    assert program.ask("child", "read_beside_a_stuck_validator()") == "waiting"
    node.write(pool_size=2)
    assert program.process.stdout.readline() == "1\n"


def test_reading_a_setting_in_a_child_logs_nothing(node: FakeSettingsNode, start: Start) -> None:
    """The reader may be a log handler."""
    program = start("fork")
    logger = "logging.getLogger('kvorum')"
    program.ask("child", f"{logger}.setLevel('INFO'), {logger}.addFilter(calls.append)")
    node.write(pool_size=2, unknown=1)
    program.reaches("child", STATE, (2, "cluster"))
    assert program.ask("child", "calls") == "[]"


@pytest.mark.parametrize("method", METHODS)
def test_only_a_child_that_starts_during_a_callback_sees_its_values(
    node: FakeSettingsNode, start: Start, method: str
) -> None:
    """The callback may be replacing a pool, but it may also reject the values."""
    program = start(method)
    program.ask("parent", "gate.clear()")
    node.write(pool_size=13)
    program.reaches("parent", "calls", [(1, 13)])
    assert program.ask("new", STATE) == "(13, 'cluster')"
    assert program.ask("child", STATE) == "(1, 'cluster')"
    program.ask("parent", "gate.set()")
    node.wait_for_report(lambda report: report["Rejected"])
    assert [program.ask(where, STATE) for where in ("child", "new")] == ["(1, 'cluster')"] * 2


@pytest.mark.parametrize("method", ["fork", "preloaded forkserver", "spawn"])
def test_callbacks_catch_up_when_a_child_registers(
    node: FakeSettingsNode, start: Start, method: str
) -> None:
    """They run once, and the child never goes back to the values that it started with."""
    program = start(method)
    for size in 2, 3:
        node.write(pool_size=size)
        program.reaches("child", STATE, (size, "cluster"))
        program.reaches("child", "len(calls)", 0 if method == "fork" else size - 1)
    calls = [(1, 3)] if method == "fork" else [(1, 2), (2, 3)]
    node.refused = ("/",)
    assert program.ask("child", "kvorum.register() or settings.current.pool_size") == "3"
    program.reaches("child", "calls", calls)
    node.refused = ()
    node.write(pool_size=4)
    program.reaches("child", "calls", [*calls, (3, 4)])


@pytest.mark.parametrize("ending", ["killed", "closed"])
def test_an_orphan_drops_canary_values_and_watches_the_cluster(
    node: FakeSettingsNode, start: Start, ending: str
) -> None:
    """Its values are stale until it has read the keys for itself."""
    program = start("spawn" if ending == "killed" else "fork")

    def prints(line: str) -> None:
        wait_until(lambda: program.process.stdout.readline().startswith(line), line)

    node.begin(pool_size=2)
    program.reaches("child", STATE, (2, "trial"))
    assert program.ask("process", "outlive_parent").startswith("2 trial")
    node.refused = ("/v1/",)
    if ending == "killed":
        program.process.send_signal(signal.SIGKILL)
        program.process.wait()
    else:
        program.ask("parent", "settings.close()")
    prints("1 stale")
    node.refused = ()
    node.write(pool_size=3)
    prints("3 cluster")


def test_an_orphan_keeps_up_even_if_nothing_reads_its_settings(
    node: FakeSettingsNode, start: Start
) -> None:
    program = start("spawn")
    assert program.ask("process", "outlive_parent_without_reading") == "[]"
    program.process.send_signal(signal.SIGKILL)
    program.process.wait()
    node.write(pool_size=2)
    wait_until(lambda: program.process.stdout.readline() == "[(1, 2)]\n", "the callback runs")


@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_a_child_only_stands_in_for_a_paused_parent(
    node: FakeSettingsNode, start: Start, method: str
) -> None:
    """It tests canary values again afterward, and never goes back to older ones."""
    program = start(method, SHORT_LEASE="1")
    sizes = [int(program.ask("process", "outlive_parent").split()[0])]

    def prints(expected: str) -> bool:
        line = program.process.stdout.readline()
        sizes.append(int(line.split()[0]))
        return line.startswith(expected)

    program.process.send_signal(signal.SIGSTOP)
    node.write(pool_size=2)
    wait_until(lambda: prints("2 cluster"), "the child watches the cluster")
    program.process.send_signal(signal.SIGCONT)
    node.begin(pool_size=3)
    wait_until(lambda: prints("3 trial"), "the child follows its parent")
    assert sizes == sorted(sizes)
    node.end()
    program.process.send_signal(signal.SIGKILL)
    node.write(pool_size=4)
    wait_until(lambda: prints("4 cluster"), "the child watches the cluster again")


def test_the_shared_values_are_private_and_have_no_path(start: Start) -> None:
    """Other programs that the process runs don't inherit them either."""
    program = start("spawn")
    links = Path(f"/proc/{program.process.pid}/fd").iterdir()
    shared = [link for link in links if link.readlink().name.startswith("memfd:kvorum-")]
    assert {(stat.S_IMODE(it.stat().st_mode), it.stat().st_nlink) for it in shared} == {(0o600, 0)}
    assert {program.ask("parent", f"os.get_inheritable({it.name})") for it in shared} == {"False"}


def test_a_forked_child_follows_a_settings_file(start: Start, tmp_path: Path) -> None:
    (path := tmp_path / "dev.json").write_text('{"pool_size": 1}')
    program = start("fork", KVORUM_SETTINGS_FILE=os.fspath(path))
    path.write_text('{"pool_size": 2}')
    program.reaches("child", f"{STATE}, calls", (2, "file", []))


def test_a_child_with_an_async_health_check_is_told_not_to_register(start: Start) -> None:
    """A loop that only runs during the pool's initializer can't run the check."""
    check = "settings.health_check(lambda: __import__('asyncio').sleep(0))"
    program = start("fork")
    program.ask("child", f"{check}, kvorum.register()")
    thread = "__import__('concurrent.futures').futures.ThreadPoolExecutor()"
    health = f"{thread}.submit(settings._watcher._run.health._run_check).result()"
    assert "remove the call if this is a pool's child" in program.ask("child", health)


GUNICORN_APPLICATION = """
import multiprocessing, os, application

def app(environ, start_response): ...

with multiprocessing.get_context(os.environ["POOL"]).Pool(1) as pool:
    print(pool.apply(application.evaluate, ["settings.current.pool_size"]), flush=True)
"""


@pytest.mark.parametrize("method", ["forkserver", "spawn"])
def test_a_gunicorn_workers_pool_is_not_taken_for_a_server_without_hooks(
    node: FakeSettingsNode, tmp_path: Path, method: str
) -> None:
    """Its children inherit Gunicorn's environment, and import its main script."""
    (tmp_path / "application.py").write_text(APPLICATION)
    (tmp_path / "web.py").write_text(GUNICORN_APPLICATION)
    script = Path(sys.executable).with_name("gunicorn")
    command = [
        script,
        "-c",
        "python:kvorum.gunicorn",
        "--no-control-socket",
        "-b",
        "unix:s",
        "web:app",
    ]
    environ = {"KVORUM_HTTP_ADDR": node.url, "KVORUM_COPY_DIR": str(tmp_path), "POOL": method}
    with (
        (output := tmp_path / "output").open("w") as file,
        subprocess.Popen(
            command, cwd=tmp_path, env=environ, stdout=file, stderr=file, process_group=0
        ) as server,
    ):
        try:
            found = wait_until(
                lambda: re.search(r"^(1|RuntimeError.*)$", output.read_text(), re.MULTILINE),
                "a result",
            )
        finally:
            kill_group(server.pid)
    assert found[1] == "1"
