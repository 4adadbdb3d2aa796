"""The last report of a process tells a crash from a normal end, and the end stays as it was."""

import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.cluster import PATIENCE_SECONDS, wait_until
from tests.support.live_shop import PRELUDE, kill_group
from tests.support.trial_node import PREFIX, TrialNode

pytestmark = pytest.mark.processes
Start = Callable[..., subprocess.Popen[str]]
IMPORTS = "import asyncio, ctypes, signal, threading\nfrom signal import SIGTERM, raise_signal\n"
GEVENT = "from gevent import monkey; monkey.patch_all()"
CHILD = "child = multiprocessing.get_context('fork').Process(target=lambda: {}); child.start()\n"
LOOP = "(loop := asyncio.new_event_loop())"
HANDLER = "signal.signal(SIGTERM, lambda *_: print('draining'))"
DEADLOCK = """mutex = ctypes.create_string_buffer(64); print()
while True: ctypes.CDLL(None).pthread_mutex_lock(mutex)"""


@pytest.fixture
def node() -> Iterator[TrialNode]:
    """A stand-in with ``pool_size`` 1."""
    with TrialNode(pool_size=1) as made:
        yield made


@pytest.fixture
def start(node: TrialNode, tmp_path: Path) -> Iterator[Start]:
    """Starts a program whose code runs after its first report."""

    def run(code: str, before: str = "") -> subprocess.Popen[str]:
        command = [sys.executable, "-uc", f"{IMPORTS}{before}{PRELUDE}until(2)\n{code}", PREFIX]
        environ = {"KVORUM_HTTP_ADDR": node.url, "KVORUM_COPY_DIR": str(tmp_path)}
        pipes = dict.fromkeys(("stdout", "stderr"), subprocess.PIPE)
        made = subprocess.Popen(command, env=environ, text=True, process_group=0, **pipes)
        stack.enter_context(made)
        stack.callback(kill_group, made.pid)
        node.reported()
        node.write(pool_size=2)
        return made

    with ExitStack() as stack:
        yield run


def ends(node: TrialNode, *, worker: bool = False) -> set[str]:
    """What the last reports say."""
    reports = [report for report in node.reports if report["Worker"] == worker]
    return {
        "goodbye" if report.get("Goodbye") else report.get("Crash", "") for report in reports
    } - {""}


@pytest.mark.parametrize(
    ("code", "exit_code", "end"),
    [
        ("raise SystemExit(0)", 0, "goodbye"),
        ("raise SystemExit(3)", 3, "exit code 3"),
        ("sys.exit('hunter2')", 1, "exit code 1"),
        ("try: sys.exit(3)\nexcept SystemExit as error: assert error.code == 3", 0, "goodbye"),
        ("threading.Thread(target=sys.exit, args=[3]).start()", 0, "goodbye"),
        ("threading.Thread(target=os._exit, args=[3]).start()", 3, "exit code 3"),
        ("int('hunter2')", 1, "uncaught ValueError"),
        ("with settings: sys.exit(3)", 3, "exit code 3"),
        ("try: 1 / 0\nfinally: settings.close()", 1, "uncaught ZeroDivisionError"),
        ("try: raise KeyboardInterrupt\nfinally: sys.exit(1)", 1, "goodbye"),
        (f"{LOOP}.add_signal_handler(SIGTERM, print); loop.close()", 0, "goodbye"),
        ("assert not signal.getsignal(SIGTERM); raise_signal(SIGTERM)", -15, "goodbye"),
    ],
)
def test_the_last_report_says_how_a_program_has_ended(
    node: TrialNode, start: Start, code: str, exit_code: int, end: str
) -> None:
    """The report has no value, and the exit code is that of a program without live settings."""
    assert (start(code).wait(PATIENCE_SECONDS), ends(node)) == (exit_code, {end})


@pytest.mark.parametrize(("before", "code"), [("", DEADLOCK), (GEVENT, "print(); time.sleep(600)")])
def test_sigterm_ends_a_program_that_waits_outside_of_python(
    node: TrialNode, start: Start, before: str, code: str
) -> None:
    """A plain handler would never run, or could not wait for the cluster."""
    program = start(code, before)
    program.stdout.readline()
    program.terminate()
    assert (program.wait(PATIENCE_SECONDS), ends(node)) == (-15, {"goodbye"})


@pytest.mark.parametrize(("before", "after"), [(HANDLER, ""), ("", HANDLER)])
def test_a_program_with_its_own_sigterm_handler_reports_a_clean_exit(
    node: TrialNode, start: Start, before: str, after: str
) -> None:
    """Its own handler runs, it still follows the keys, and its later failure is no crash."""
    program = start(f"{after}\nraise_signal(SIGTERM); until(3); sys.exit(1)", before)
    wait_until(lambda: ends(node), "the program has left")
    node.write(pool_size=3)
    assert program.communicate(timeout=PATIENCE_SECONDS) == ("draining\n", "")
    assert ends(node) == {"goodbye"}


def test_the_signal_wakeup_descriptor_has_a_high_number_to_avoid_reuse(start: Start) -> None:
    """A daemon closes all descriptors, and then opens its own files."""
    program = start("print(signal.set_wakeup_fd(-1))")
    assert int(program.communicate(timeout=PATIENCE_SECONDS)[0]) > 500


def test_a_forked_child_reports_its_exit_separately_from_its_parent(
    node: TrialNode, start: Start
) -> None:
    """A crash is reported even at once. A SIGTERM right after the fork ends only the child."""
    stopped = CHILD.format("until(3)") + "child.terminate(); child.join(); print(child.exitcode)"
    program = start(CHILD.format("1 / 0") + stopped)
    assert program.communicate(timeout=PATIENCE_SECONDS)[0] == "-15\n"
    assert (ends(node), ends(node, worker=True) - {"goodbye"}) == ({"goodbye"}, {"exit code 1"})


def test_web_worker_detection_does_not_hang_or_crash_during_a_garbage_collection() -> None:
    """Each round moves the collection by one object, so that one falls into the critical call."""
    code = """
import gc, threading
from kvorum.live.lifecycle import servers
for threshold in range(1, 30):
    gc.collect()
    gc.set_threshold(threshold)
    garbage = [threading.local()]
    garbage.append(garbage)
    del garbage
    servers.is_worker()
"""
    subprocess.run([sys.executable, "-c", code], check=True, timeout=PATIENCE_SECONDS)


def test_looking_at_the_stacks_survives_a_thread_that_returns_meanwhile() -> None:
    """Each garbage collection lets the other thread run, as a finalizer with I/O would."""
    code = """
import gc, threading, time
from kvorum.live.lifecycle import servers
def descend(depth):
    return [descend(depth - 1) for _ in "x"] if depth else time.sleep(0)
def work():
    while True:
        descend(300)
        descend(1)
threading.Thread(target=work, daemon=True).start()
main = threading.get_ident()
gc.callbacks.append(lambda *_: threading.get_ident() == main and time.sleep(0))
gc.set_threshold(20, 1_000_000)
for _ in range(100):
    time.sleep(0)
    servers.is_worker()
"""
    subprocess.run([sys.executable, "-c", code], check=True, timeout=PATIENCE_SECONDS)
