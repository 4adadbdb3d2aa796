"""The client's background threads."""

import subprocess
import sys

FORK_WHILE_READABLE = """
from gevent import monkey; monkey.patch_all()
import os, socket, time
from kvorum.transport import threads

# The originals don't yield, so the child gets the first chance to read.
fork, waitpid = monkey.get_original("os", ["fork", "waitpid"])
parent, received = os.getpid(), []

def receive(connection):
    received.append(connection.recv(1))
    print("parent" if os.getpid() == parent else "child", flush=True)
    if len(received) == 1:
        if not (child := fork()):
            time.sleep(0.1)
            os._exit(0)
        waitpid(child, 0)

pairs = [socket.socketpair() for _ in range(2)]
readers = [threads.in_background("reader", receive, near) for near, _ in pairs]
time.sleep(0.01)
for _, far in pairs:
    far.send(b"x")
for reader in readers:
    reader.join(10)
"""


def test_a_greenlet_whose_socket_is_ready_at_a_fork_runs_only_in_the_parent() -> None:
    """Both sockets become ready in one turn of the event loop, and the first reader forks."""
    command = [sys.executable, "-c", FORK_WHILE_READABLE]
    result = subprocess.run(command, capture_output=True, text=True, check=True, timeout=60)
    assert (result.stdout.split(), result.stderr) == (["parent", "parent"], "")
