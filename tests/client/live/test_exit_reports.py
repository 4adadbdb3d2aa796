"""Live settings report crashes and clean exits without changing how the process exits."""

import os
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from kvorum import Client
from kvorum.live.prefixes import Prefixes
from kvorum.live.remote import Remote
from tests.support.live_shop import PRELUDE, kill_group
from tests.support.polling import WAIT_TIMEOUT_SECONDS, wait_until
from tests.support.settings_node import PREFIX, FakeSettingsNode

pytestmark = pytest.mark.processes
Start = Callable[..., subprocess.Popen[str]]
IMPORTS = "import asyncio, signal, threading\nfrom signal import SIGTERM, raise_signal\n"
GEVENT = "from gevent import monkey; monkey.patch_all()"
CHILD = "child = multiprocessing.get_context('fork').Process(target=lambda: {}); child.start()\n"
LOOP = "(loop := asyncio.new_event_loop())"
HANDLER = "signal.signal(SIGTERM, lambda *_: print('draining'))"
BUSY = "print(); sum(range(10**15))"
UNEXPLAINED = "it exited for an unknown reason"
UNREGISTERED = "registers = False"
HOST = """
import _signal, logging, os, random, sys
def host():
    functions = sys.exit, os._exit, vars(SystemExit)["code"], _signal.signal, _signal.getsignal
    signals = signal.set_wakeup_fd(-1), signal.pthread_sigmask(signal.SIG_BLOCK, [])
    return functions, signals, dict(os.environ), random.getstate(), logging.root.handlers[:]
def resources():
    return signal.getsignal(SIGTERM), threading.active_count(), os.listdir("/proc/self/fd")
before = host(), resources()
import kvorum.gunicorn, kvorum.live.typed
assert (host(), resources()) == before
"""


@pytest.fixture
def node() -> Iterator[FakeSettingsNode]:
    """A fake node with ``pool_size`` set to 1."""
    with FakeSettingsNode(pool_size=1) as made:
        yield made


@pytest.fixture
def start(node: FakeSettingsNode, tmp_path: Path) -> Iterator[Start]:
    """Return a function that starts a process and runs code after its first report."""

    def run(code: str, before: str = "") -> subprocess.Popen[str]:
        command = [sys.executable, "-uc", f"{IMPORTS}{before}{PRELUDE}until(2)\n{code}", PREFIX]
        environ = {"KVORUM_HTTP_ADDR": node.url, "KVORUM_COPY_DIR": str(tmp_path)}
        pipes = dict.fromkeys(("stdout", "stderr"), subprocess.PIPE)
        made = subprocess.Popen(command, env=environ, text=True, process_group=0, **pipes)
        stack.enter_context(made)
        stack.callback(kill_group, made.pid)
        wait_until(lambda: node.reports, "the program has reported")
        node.write(pool_size=2)
        return made

    with ExitStack() as stack:
        yield run


def ends(node: FakeSettingsNode, *, worker: bool = False) -> set[str]:
    """Return the exit details from the final reports."""
    reports = [report for report in node.reports if report["Worker"] == worker]
    return {
        report["Crash"] or ("stopped" if report["Stopped"] else "finished")
        for report in reports
        if "Crash" in report
    }


@pytest.mark.parametrize(
    ("code", "exit_code", "end"),
    [
        ("pass", 0, UNEXPLAINED),
        ("raise SystemExit(3)", 3, UNEXPLAINED),
        ("int('hunter2')", 1, "uncaught ValueError"),
        ("raise KeyboardInterrupt", -2, "stopped"),
        ("raise_signal(SIGTERM)", -15, "stopped"),
        ("with settings: sys.exit()", 0, "finished"),
        ("with settings: sys.exit('hunter2')", 1, "exit code 1"),
        ("with settings: raise asyncio.CancelledError", 1, "uncaught CancelledError"),
        ("with settings:\n try: raise KeyboardInterrupt\n finally: sys.exit(1)", 1, "stopped"),
        ("try: 1 / 0\nfinally: settings.close()", 1, "uncaught ZeroDivisionError"),
        (
            (
                f"{LOOP}.add_signal_handler(SIGTERM, loop.stop)\n"
                "kvorum.register(); raise_signal(SIGTERM); loop.run_forever()"
            ),
            0,
            "stopped",
        ),
    ],
)
def test_the_last_report_says_how_a_program_has_ended(
    node: FakeSettingsNode, start: Start, code: str, exit_code: int, end: str
) -> None:
    """The report contains no setting values, and the exit code is unaffected."""
    assert (start(code).wait(WAIT_TIMEOUT_SECONDS), ends(node)) == (exit_code, {end})
    last = next(report for report in node.reports if "Crash" in report)
    assert last["Unexplained"] == (end == UNEXPLAINED)


@pytest.mark.parametrize(
    ("code", "startup_crash"),
    [
        ("assert signal.getsignal(SIGTERM) == signal.SIG_DFL", UNEXPLAINED),
        ("1 / 0", "uncaught ZeroDivisionError"),
        ("settings.close()", None),
        ("sys.ps1 = '>>> '; 1 / 0", None),
        ("kvorum.live.report_builder._STARTUP_SECONDS = 0; 1 / 0", None),
    ],
)
def test_an_unregistered_process_may_exit_freely(
    node: FakeSettingsNode, start: Start, code: str, startup_crash: str | None
) -> None:
    """During startup, it also tells the cluster how it exited, in case it was a server."""
    start(code, UNREGISTERED).wait(WAIT_TIMEOUT_SECONDS)
    (final,) = (report for report in node.reports if report.get("Goodbye"))
    assert (final["Unregistered"], final["Rollouts"], final["Crash"]) == (True, False, "")
    assert final.get("StartupCrash") == startup_crash


@pytest.mark.parametrize(
    "code",
    [
        "pool = fork.Pool(1, kvorum.register); pool.apply(int); pool.close(); pool.join()",
        "with ProcessPoolExecutor(1, fork, lambda: kvorum.register()) as pool: pool.submit(int)",
    ],
)
def test_a_pool_may_shut_down_its_registered_workers(
    node: FakeSettingsNode, start: Start, code: str
) -> None:
    """They report a clean exit, even though they skip atexit hooks."""
    imports = "from concurrent.futures import ProcessPoolExecutor\n"
    start(f"{imports}fork = multiprocessing.get_context('fork')\n{code}").wait(WAIT_TIMEOUT_SECONDS)
    assert ends(node, worker=True) == {"finished"}


def test_a_registered_child_outside_a_pool_must_keep_running(
    node: FakeSettingsNode, start: Start
) -> None:
    """A consumer that returns early has crashed, whichever process it runs in."""
    start(CHILD.format("kvorum.register()")).wait(WAIT_TIMEOUT_SECONDS)
    assert ends(node, worker=True) == {UNEXPLAINED}


def test_a_child_survives_a_sigterm_that_its_own_handler_took(start: Start) -> None:
    """Libraries often install a handler for one job, and then restore the previous one."""
    code = f"""def work():
    kvorum.register()
    previous = {HANDLER}
    raise_signal(SIGTERM)
    signal.signal(SIGTERM, previous)
    time.sleep(2.5)
{CHILD.format("work()")}child.join(); print(child.exitcode)"""
    assert start(code).communicate(timeout=WAIT_TIMEOUT_SECONDS)[0] == "draining\n0\n"


def test_exit_waits_for_a_running_validator(node: FakeSettingsNode, start: Start) -> None:
    """Killing a thread inside pydantic's Rust core would abort the process."""
    code = """import pydantic
validating = threading.Event()
class Slow(pydantic.BaseModel):
    pool_size: int
    def model_post_init(self, _context):
        if self.pool_size == 3:
            validating.set()
            threading.main_thread().join()
            for _ in range(200): time.sleep(0.005)
            print("validated")
with kvorum.settings(Slow, sys.argv[1], timings=timings):
    print(); validating.wait()"""
    program = start(code)
    program.stdout.readline()
    node.write(pool_size=3)
    assert (program.stdout.read(), program.wait(WAIT_TIMEOUT_SECONDS)) == ("validated\n", 0)


def test_the_host_is_unchanged_by_the_import_and_after_close(start: Start) -> None:
    """While open, settings only add a handler, threads, and file descriptors."""
    code = "assert host() == before[0]; settings.close()\n"
    program = start(code + "while (host(), resources()) != before: time.sleep(0.01)", HOST)
    assert program.communicate(timeout=WAIT_TIMEOUT_SECONDS) == ("", "")


@pytest.mark.parametrize(
    ("before", "code", "expected"),
    [
        ("", f"settings.close(); {BUSY}", {"finished"}),
        ("", f"kvorum.register(handle_sigterm=False); {BUSY}", set()),
        (GEVENT, "print(); time.sleep(600)", {"stopped"}),
    ],
)
def test_sigterm_ends_a_program_that_waits_outside_of_python(
    node: FakeSettingsNode, start: Start, before: str, code: str, expected: set[str]
) -> None:
    """A Python handler can't run during a C call, and must not block gevent's loop."""
    program = start(code, before)
    program.stdout.readline()
    program.terminate()
    assert (program.wait(WAIT_TIMEOUT_SECONDS), ends(node)) == (-15, expected)


@pytest.mark.parametrize(
    ("before", "after"), [(HANDLER, ""), ("", f"{HANDLER}\nkvorum.register(); ")]
)
def test_a_program_with_its_own_sigterm_handler_reports_a_clean_exit(
    node: FakeSettingsNode, start: Start, before: str, after: str
) -> None:
    """Its handler runs, settings keep reloading, and a later failure isn't reported as a crash."""
    program = start(f"{after}raise_signal(SIGTERM); until(3); sys.exit(1)", before)
    wait_until(lambda: ends(node), "the program has left")
    node.write(pool_size=3)
    assert program.communicate(timeout=WAIT_TIMEOUT_SECONDS) == ("draining\n", "")
    assert ends(node) == {"stopped"}


def test_a_forked_child_reports_its_exit_separately_from_its_parent(
    node: FakeSettingsNode, start: Start
) -> None:
    """Even an immediate crash is reported. SIGTERM right after the fork only stops the child."""
    stopped = CHILD.format("until(3)") + "child.terminate(); child.join(); print(child.exitcode)"
    work = "def work():\n kvorum.register()\n with settings: sys.exit(1)\n"
    program = start(f"{work}{CHILD.format('work()')}{stopped}; settings.close()")
    assert program.communicate(timeout=WAIT_TIMEOUT_SECONDS)[0] == "-15\n"
    assert (ends(node), ends(node, worker=True)) == ({"finished"}, {"exit code 1"})


def test_settings_that_are_closing_stay_closed_in_a_forked_child(start: Start) -> None:
    """Another thread can fork while ``close()`` waits for the last report."""
    child = CHILD.format("print(len(process.members), threading.active_count())")
    code = f"""from kvorum.live.lifecycle import process
def fork():
    {child.strip()}; child.join()
settings._watcher._context.cache.close = fork
settings.close()"""
    assert start(code).communicate(timeout=WAIT_TIMEOUT_SECONDS) == ("0 1\n", "")


def test_a_child_follows_the_keys_after_a_handler_has_raised_in_its_fork(
    node: FakeSettingsNode, start: Start
) -> None:
    """Python ignores exceptions in fork hooks, so the child keeps running."""
    before = """import os, sys
signal.signal(SIGTERM, lambda *_: sys.exit())
os.register_at_fork(after_in_child=lambda: raise_signal(SIGTERM))"""
    program = start(CHILD.format("kvorum.register() or until(3)") + "print(); child.join()", before)
    program.stdout.readline()
    node.write(pool_size=3)
    assert program.wait(WAIT_TIMEOUT_SECONDS) == 0


def test_forking_starts_no_threads(node: FakeSettingsNode, start: Start) -> None:
    """The child keeps its inherited values, and the cluster never hears about it."""
    child = CHILD.format("print(len(os.listdir('/proc/self/task')), settings.current.pool_size)")
    assert start(child).communicate(timeout=WAIT_TIMEOUT_SECONDS) == ("1 2\n", "")
    assert len({report["ID"] for report in node.reports}) == 1


def test_a_validator_that_exits_rejects_the_change(node: FakeSettingsNode, start: Start) -> None:
    """``sys.exit`` can't stop the process from the library's thread."""
    code = """@dataclasses.dataclass
class Strict(App):
    def __post_init__(self):
        if self.pool_size == 3: sys.exit("the pool is too large")
kvorum.settings(Strict, sys.argv[1], timings=timings)
print(); signal.pause()"""
    start(code).stdout.readline()
    node.write(pool_size=3)
    wait_until(lambda: "the pool is too large" in str(node.reports), "a rejection")


def test_an_interrupted_close_still_leaves_the_host_unchanged(start: Start) -> None:
    """Ctrl-C arrives while ``close()`` waits for the last report."""
    code = """import contextlib
settings._watcher._run.reporter.leave = lambda *_, wait: signal.default_int_handler(2, None)
with contextlib.suppress(KeyboardInterrupt): settings.close()
assert signal.getsignal(SIGTERM) == signal.SIG_DFL
while (host(), resources()) != before: time.sleep(0.01)"""
    assert start(code, HOST).communicate(timeout=WAIT_TIMEOUT_SECONDS) == ("", "")


def test_an_interrupted_start_leaves_the_host_unchanged(start: Start) -> None:
    """Ctrl-C arrives before the first report completes, so the caller has no object to close."""
    code = """import contextlib, kvorum.live.reports as reports
settings.close()
reports.Reporter.wait_for_first = lambda _: signal.default_int_handler(2, None)
with contextlib.suppress(KeyboardInterrupt): kvorum.settings(type(settings.current), sys.argv[1])
assert signal.getsignal(SIGTERM) == signal.SIG_DFL
while (host(), resources()) != before: time.sleep(0.01)"""
    assert start(code, HOST).communicate(timeout=WAIT_TIMEOUT_SECONDS) == ("", "")


def test_a_fork_leaves_a_descriptor_alone_that_the_program_has_reused(
    node: FakeSettingsNode,
) -> None:
    """Daemons close all descriptors, including the watch's, and then open their own files."""
    with Client(node.url, environ={}) as client, Path(os.devnull).open("rb") as file:
        watch = client.watch(PREFIX, since=1)
        node.write(pool_size=2)
        with closing(watch.connect()) as events:
            next(events)
            number = os.dup2(file.fileno(), watch._socket.copy.fileno())
            watch.detach_after_fork()
            assert os.path.sameopenfile(number, file.fileno())


def test_a_process_that_dies_right_after_its_start_has_reported(
    node: FakeSettingsNode, start: Start
) -> None:
    """The timeout is disabled because the machine may be busy."""
    patient = "import kvorum.live.reports as reports; reports._FIRST_REPORT_SECONDS = None"
    assert start("", f"{patient}{PRELUDE}os._exit(3)").wait(WAIT_TIMEOUT_SECONDS) == 3
    assert node.reports


def test_closed_settings_do_not_fail_over(node: FakeSettingsNode) -> None:
    """A read is blocked on an unresponsive node during ``close()`` and must not fail over."""
    with socket.create_server(("127.0.0.1", 0)) as silent, ThreadPoolExecutor() as pool:
        silent.settimeout(WAIT_TIMEOUT_SECONDS)
        urls = [f"127.0.0.1:{silent.getsockname()[1]}", node.url]
        remote = Remote(Client(urls, environ={}), Prefixes(PREFIX))
        read = pool.submit(remote.read)
        with silent.accept()[0]:
            remote.close()
        assert "was not sent" in str(read.exception(WAIT_TIMEOUT_SECONDS))
    assert node.reads == 0
