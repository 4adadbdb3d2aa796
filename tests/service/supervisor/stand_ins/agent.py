"""Stands in for the agent: listens on the node's socket and writes down what happens to it."""

import os
import signal
import socket
import sys
import threading
from pathlib import Path

BEHAVIOUR = os.environ.get("STAND_IN_AGENT", "")
SIGNALS = {signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2, signal.SIGTERM}
events = Path(os.environ["STAND_IN_EVENTS"])


def note(text: str) -> None:
    """Append one line; short appends are atomic."""
    with events.open("a") as file:
        file.write(f"agent {text}\n")


def on_signal(number: int) -> None:
    """Write the signal down; end on SIGTERM."""
    note(signal.Signals(number).name)
    if number == signal.SIGHUP and BEHAVIOUR == "tells on SIGHUP":
        # More than a pipe holds: whoever supervises must take it, although nothing else happens.
        for deadline_ms in (*range(90_000, 93_000), 700):
            os.write(
                int(os.environ["_KVORUM_REPORT_FD"]),
                b'{"stop_deadline_ms": %d, "log_level": "error"}\n' % deadline_ms,
            )
        note("told")
    if number == signal.SIGTERM:
        note("ended")
        sys.exit(0)


def accept(listener: socket.socket) -> None:
    """Accept connections, and close them."""
    while True:
        listener.accept()[0].close()


# The signals are taken one after the other. A handler could be interrupted by the next one.
signal.signal(signal.SIGHUP, signal.SIG_DFL)
signal.pthread_sigmask(
    signal.SIG_SETMASK, SIGNALS - {signal.SIGHUP} if BEHAVIOUR.startswith("waits") else SIGNALS
)
note(f"pid {os.getpid()}")
if BEHAVIOUR.startswith("exit "):
    sys.exit(int(BEHAVIOUR.split()[1]))
if BEHAVIOUR == "orphan":
    # A grandchild whose parent has gone: whoever is init must collect it.
    if os.fork() == 0:
        if os.fork() == 0:
            note(f"orphan {os.getpid()}")
            os._exit(0)
        os._exit(0)
    os.wait()
if BEHAVIOUR.startswith("waits"):
    on_signal(signal.sigwait({signal.SIGUSR1}))
    signal.pthread_sigmask(signal.SIG_SETMASK, SIGNALS)
if BEHAVIOUR != "never listens":
    path = Path(os.environ["KVORUM_SOCKET_PATH"])
    path.parent.mkdir(parents=True, exist_ok=True)
    path.unlink(missing_ok=True)
    server = socket.create_server(str(path), family=socket.AF_UNIX)
    threading.Thread(target=accept, args=(server,), daemon=True).start()
while True:
    on_signal(signal.sigwait(SIGNALS))
