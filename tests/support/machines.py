"""Simulates separate hosts with Linux namespaces. Requires root."""

import ctypes
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.support.polling import WAIT_TIMEOUT_SECONDS, wait_until

_NAMESPACES = "--mount", "--net", "--uts", "--ipc", "--pid"
_BOOT = """
hostname "${PWD##*/}"
mount -t tmpfs -o mode=755 none /run
mount -t tmpfs none /dev/shm
for folder in /etc /var; do
  layer=/run/layers$folder
  mkdir -p $layer/upper $layer/work
  mount -t overlay -o lowerdir=$folder,upperdir=$layer/upper,workdir=$layer/work none $folder
done
echo "127.0.0.1 localhost $(hostname)" > /etc/hosts
ip link set lo up
for port; do socat TCP-LISTEN:$port,bind=127.0.0.1,fork UNIX-CONNECT:../$port.socket & done
touch booted
read -r _
"""
"""A machine's init script. Closing its stdin terminates every process on the machine."""


@dataclass(frozen=True)
class Machine:
    """A simulated host. Writes to ``/etc``, ``/var``, and ``/run`` don't affect the real one."""

    home: Path
    pid: int
    environ: Mapping[str, str]

    def run(self, script: str, code: int | None = 0, **variables: str) -> str:
        """Run a script in the home directory and return its output. Background jobs keep running.

        :param code: the expected exit code, or None to accept any.
        """
        enter = ["nsenter", f"--target={self.pid}", *_NAMESPACES, "--wd"]
        with tempfile.NamedTemporaryFile(dir=self.home, suffix=".log", delete=False) as log:
            done = subprocess.run(
                [*enter, "bash", "-ec", script],
                env={**self.environ, "HOME": str(self.home), **variables},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                timeout=5 * WAIT_TIMEOUT_SECONDS,
                check=False,
            )
        output = Path(log.name).read_text()
        assert code in {None, done.returncode}, (
            f"{script}\nexited with {done.returncode}:\n{output}"
        )
        return output

    @contextmanager
    def network(self) -> Iterator[None]:
        """Use this machine's loopback in the current thread. Sockets and threads that are created
        in the block keep using it afterward.
        """
        with (
            Path("/proc/thread-self/ns/net").open("rb") as original,
            Path(f"/proc/{self.pid}/ns/net").open("rb") as target,
        ):
            _enter_namespace(target.fileno())
            try:
                yield
            finally:
                _enter_namespace(original.fileno())


def _enter_namespace(descriptor: int) -> None:
    # os.setns requires Python 3.12.
    if ctypes.CDLL(None, use_errno=True).setns(descriptor, 0):
        raise OSError(ctypes.get_errno(), "setns failed")


@contextmanager
def machines(
    folder: Path, count: int, ports: Sequence[int], variables: Mapping[str, str]
) -> Iterator[list[Machine]]:
    """Run simulated hosts during the block.

    :param ports: localhost ports to forward to the real host.
    :param variables: environment variables for their scripts.
    """
    environ = {"PATH": f"{sys.prefix}/bin:{os.environ['PATH']}", **variables}
    with ExitStack() as stack:
        for port in ports:
            ends = f"UNIX-LISTEN:{port}.socket,fork", f"TCP:127.0.0.1:{port}"
            stack.callback(stack.enter_context(subprocess.Popen(["socat", *ends], cwd=folder)).kill)
        started = []
        for number in range(1, count + 1):
            (home := folder / f"machine{number}").mkdir()
            boot = ["unshare", *_NAMESPACES, "--fork", "--mount-proc", "bash", "-ec", _BOOT, "boot"]
            parent = subprocess.Popen([*boot, *map(str, ports)], cwd=home, stdin=subprocess.PIPE)
            stack.enter_context(parent)
            wait_until((home / "booted").exists, f"{home.name} has started")
            pid = int(subprocess.check_output(["pgrep", "-P", str(parent.pid)]))
            started.append(Machine(home, pid, environ))
        yield started
