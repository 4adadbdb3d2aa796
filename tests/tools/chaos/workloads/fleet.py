"""Application instances that use live settings, run as threads to save resources."""

import json
import logging
import tempfile
from base64 import b64encode
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from uuid import uuid4

import kvorum
from tests.support.polling import WaitTimeout, wait_until
from tests.tools.chaos.run import Run

INSTANCES = 3
PATIENCE_SECONDS = 300.0
"""The timeout for a healthy cluster to converge. A rollout can pause for two minutes and then take
another two to time out.
"""
TIMINGS = kvorum.Timings(start_without_cache_seconds=60, shutdown_seconds=15, check_seconds=0.5)
"""Generous timeouts keep startup and shutdown reliable under load, and frequent health checks keep
rollouts short.
"""

# Without any handler, Python prints the library's warnings about each fault.
logging.getLogger("kvorum").addHandler(logging.NullHandler())


@dataclass(frozen=True)
class Pair:
    """Two settings that are always written with the same value. The model doesn't enforce it."""

    number: int
    twin: int

    def __post_init__(self) -> None:
        if self.number < 0:
            raise ValueError("number must not be negative")


class Fleet(ExitStack):
    """A context manager for the instances that watch one prefix.

    :param changed: called with an instance's name and its old and new settings.
    """

    def __init__(
        self,
        run: Run,
        prefix: str,
        changed: Callable[[str, Pair, Pair], None],
        is_healthy: Callable[[Pair], bool] | None = None,
    ) -> None:
        super().__init__()
        self._run = run
        self._prefix = prefix
        self._copies = ""
        self._changed = changed
        self._is_healthy = is_healthy
        self._clients: dict[str, kvorum.Client] = {}
        self._joined = 0
        self.instances: dict[str, kvorum.Settings[Pair]] = {}

    def start(self) -> None:
        """Start the initial instances."""
        self._copies = self.enter_context(tempfile.TemporaryDirectory(prefix="kvorum-copies-"))
        for _ in range(INSTANCES):
            self.join()

    def join(self) -> str:
        """Start a new instance on the next node, and return its unique name."""
        self._joined += 1
        name = f"{self._prefix.split('/')[1]}-app{self._joined}"
        self._clients[name] = kvorum.Client(addresses(self._run, self._joined), environ={})
        self.callback(self.leave, name)
        self.restart(name)
        return name

    def leave(self, name: str) -> None:
        """Shut down an instance gracefully if it's still running."""
        if name in self.instances:
            self.instances.pop(name).close()
        if name in self._clients:
            self._clients.pop(name).close()

    def restart(self, name: str) -> Pair:
        """Start or restart an instance, and return its initial settings."""
        if name in self.instances:
            self.instances[name].close()
        is_healthy = self._is_healthy
        kvorum.register(handle_sigterm=False)
        self.instances[name] = settings = kvorum.settings(
            Pair,
            self._prefix,
            name=name,
            client=self._clients[name],
            copy_dir=self._copies,
            timings=TIMINGS,
        )
        if is_healthy is not None:
            settings.health_check(lambda: is_healthy(settings.current))
        settings.on_change(partial(self._changed, name))
        return settings.current

    def without(self, number: int) -> list[str]:
        """Return the instances that don't have the given value."""
        return [
            name
            for name, instance in self.instances.items()
            if instance.current != Pair(number, number)
        ]


def addresses(run: Run, first: int) -> list[str]:
    """Return the addresses of all nodes, rotated by ``first`` places."""
    urls = list(run.urls.values())
    return urls[first % len(urls) :] + urls[: first % len(urls)]


def encoded(prefix: str, number: int, field: str) -> list[dict[str, str]]:
    """Encode both keys for a request body, with the value in the given field."""
    value = b64encode(b"%d" % number).decode()
    return [{"Key": prefix + name, field: value} for name in ("number", "twin")]


def transaction(prefix: str, number: int) -> tuple[str, str, bytes, dict[str, str]]:
    """Return an idempotent request that sets both keys."""
    operations = [{"KV": {"Verb": "set", **key}} for key in encoded(prefix, number, "Value")]
    return "PUT", "/v1/txn", json.dumps(operations).encode(), {"Idempotency-Key": str(uuid4())}


def eventually(condition: Callable[[], object]) -> bool:
    """Wait for a condition while the cluster is healthy, and return whether it came true."""
    try:
        wait_until(
            condition, "the fleet settles", PATIENCE_SECONDS, ignore=(), interval_seconds=0.25
        )
    except WaitTimeout:
        return False
    return True
