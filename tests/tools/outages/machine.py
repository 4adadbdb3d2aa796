"""A simulated machine: a directory, a shop process, its supervisor, and an optional sidecar."""

import asyncio
import json
import signal
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import chdir, closing
from functools import partial
from pathlib import Path

from raft.testing import servers
from service.supervisor.child import Child
from tests.support.cluster import PORT_BLOCK, free_ports
from tests.support.polling import WAIT_TIMEOUT_SECONDS
from tests.tools.outages.rows import Reader, Setup

KVORUM = sys.executable, "-m", "kvorum"
RESPONSE_SECONDS = 10
FIRST_BACKOFF_SECONDS = 2

_taken_ports: set[int] = set()
"""Reserved ports. A crashed shop's port looks free, but must not be reused by another shop."""

until = partial(servers.until, seconds=WAIT_TIMEOUT_SECONDS, interval_seconds=0.2)


def spawn(log: Path, argv: Sequence[str], environ: Mapping[str, str]) -> Child:
    """Start a process in its log's directory. The kernel kills it when this process exits."""
    with log.open("ab") as output, chdir(log.parent):
        return Child(log.stem, argv, environ, output)


def _take_port() -> int:
    for _ in range(PORT_BLOCK):
        if (port := free_ports(1)[0]) not in _taken_ports:
            _taken_ports.add(port)
            return port
    raise OSError(f"all {PORT_BLOCK} ports of this process are in use")


class Machine:
    """The processes of one instance, which is named after ``folder``.

    :ivar is_dead: whether the shop has crashed the machine.
    :ivar in_rotation: a lock that keeps requests from overlapping a planned restart or stop.
    """

    def __init__(self, folder: Path, prefix: str, setup: Setup, environ: dict[str, str]) -> None:
        self.name = folder.name
        self.group = environ["KVORUM_GROUP"]
        self.is_dead = False
        self.in_rotation = asyncio.Lock()
        self._folder = folder
        self._prefix = prefix
        self._setup = setup
        self._environ = environ
        self._port = _take_port()
        self._sidecar_port = _take_port()
        self._children: dict[str, Child] = {}
        self._restart_request = folder / "restart"
        self._supervisor: asyncio.Task[None] | None = None

    async def start(self) -> None:
        """Start the processes, and wait until the shop is healthy."""
        self._folder.mkdir()
        if self._setup.reader is not Reader.LIVE:
            log = self._folder / "sidecar.log"
            self._children["sidecar"] = spawn(log, self._sidecar_command(), self._environ)
            await until(lambda: "serving revision" in log.read_text(), f"{log} reports a start")
        self._start_shop()
        self._supervisor = asyncio.create_task(self._supervise())
        async with asyncio.timeout(WAIT_TIMEOUT_SECONDS):
            while (await self.get("/health"))[0] != 200:  # noqa: ASYNC110 - another process
                await asyncio.sleep(0.2)

    async def get(self, path: str) -> tuple[int, dict[str, str] | None]:
        """Return the status and settings from the shop, or ``(0, None)`` if it doesn't respond."""
        try:
            async with asyncio.timeout(RESPONSE_SECONDS):
                reader, writer = await asyncio.open_connection("127.0.0.1", self._port)
                with closing(writer):
                    writer.write(f"GET {path} HTTP/1.0\r\n\r\n".encode())
                    head, _, body = (await reader.read()).partition(b"\r\n\r\n")
        except OSError:
            return 0, None
        return (int(head.split()[1]), json.loads(body)) if body else (0, None)

    async def redeploy(self) -> None:
        """Restart the shop, holding back requests until startup succeeds or fails."""
        async with self.in_rotation:
            self._restart_request.touch()
            await until(lambda: not self._restart_request.exists(), f"{self.name} restarts")
            shop = self._children["shop"]
            while shop.exit_code() is None and not (await self.get("/health"))[0]:  # noqa: ASYNC110 - another process
                await asyncio.sleep(0.2)

    async def stop(self) -> None:
        """Send SIGTERM to the sidecar and then the shop, as a scale-down would."""
        if sidecar := self._children.get("sidecar"):
            await _terminate(sidecar)
        self._supervisor.cancel()
        await _terminate(self._children["shop"])

    def remove(self) -> None:
        """Kill any remaining processes and release the ports."""
        if self._supervisor:
            self._supervisor.cancel()
        self._kill()
        _taken_ports.difference_update((self._port, self._sidecar_port))

    def _sidecar_command(self) -> list[str]:
        command = [*KVORUM, "sidecar", "--prefix", self._prefix, "--name", self.name]
        command += ["--check", f"http://127.0.0.1:{self._port}/health"]
        if self._setup.reader is Reader.CONSUL:
            # Pass deletes through as Consul would. By default, the sidecar ignores an empty prefix.
            command += ["--allow-empty", self._prefix]
            command += ["--listen", f"127.0.0.1:{self._sidecar_port}"]
        else:
            command += ["--dir", "files", "--reload", "kill -HUP $(cat shop.pid)"]
            command += ["--process", "cat shop.pid"]
        if self._setup.restarts:
            restart = "touch restart; while [ -e restart ] && kill -0 $PPID; do sleep 0.1; done"
            command += ["--restart", restart, "--start-period", "10"]
        return command

    def _start_shop(self) -> None:
        command = [sys.executable, "-m", "tests.tools.outages.programs.readers"]
        command += [self._setup.reader.name, self._prefix, str(self._port)]
        environ = self._environ | {"CONSUL_HTTP_ADDR": f"127.0.0.1:{self._sidecar_port}"}
        self._children["shop"] = spawn(self._folder / "shop.log", command, environ)

    async def _supervise(self) -> None:
        """Restart the shop immediately on request, or with backoff after a crash."""
        backoff = FIRST_BACKOFF_SECONDS
        is_requested = self._restart_request.exists
        while True:
            shop = self._children["shop"]
            while shop.exit_code() is None and not is_requested():  # noqa: ASYNC110 - other processes
                await asyncio.sleep(0.25)
            (self._folder / "shop.pid").unlink(missing_ok=True)
            if shop.exit_code() == -signal.SIGKILL:
                self.is_dead = True
                self._kill()
                return
            due = time.monotonic() + backoff
            await until(lambda due=due: is_requested() or time.monotonic() > due, "a restart")
            backoff = FIRST_BACKOFF_SECONDS if is_requested() else min(2 * backoff, 30)
            shop.kill()
            self._start_shop()
            self._restart_request.unlink(missing_ok=True)

    def _kill(self) -> None:
        for child in self._children.values():
            child.kill()


async def _terminate(child: Child) -> None:
    child.send(signal.SIGTERM)
    await until(lambda: child.exit_code() is not None, f"the {child.name} ends")
