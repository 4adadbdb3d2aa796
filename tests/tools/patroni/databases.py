"""PostgreSQL servers under Patroni, from Debian's packages, as processes on loopback."""

import os
import shutil
import signal
import subprocess
import time
from base64 import b64decode
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import requests
import yaml

from tests.support.balancer import first_code_block
from tests.support.cluster import alive, free_ports
from tests.support.polling import WAIT_TIMEOUT_SECONDS, wait_until
from tests.support.postgres import POSTGRES, USER

PATRONI = shutil.which("patroni") or ""
"""The path to Patroni, or an empty string if it isn't installed."""
ENVIRON = {"PATH": f"{Path(POSTGRES).parent}:/usr/bin:/bin", "LC_ALL": "C.UTF-8"}
AWAIT_PROMOTION = (
    "DO $$BEGIN WHILE pg_is_in_recovery() LOOP PERFORM pg_sleep(.002); END LOOP; END$$"
)
PAUSE_SECONDS = 0.2
"""The retry interval for failed queries. Polling faster would skew the measurements."""


class Database:
    """A Patroni process and its PostgreSQL server, both logging to ``<directory>/<name>.log``.

    :param url: the address of kvorum, Consul, or a load balancer.
    :param times: Patroni's ``ttl``, ``loop_wait``, and ``retry_timeout``, in seconds.
    :param token: None if ACLs are disabled.
    """

    def __init__(
        self, name: str, directory: Path, url: str, times: Mapping[str, int], token: str | None
    ) -> None:
        self.name = name
        self.log_path = directory / f"{name}.log"
        self._home = directory / name
        self._process: subprocess.Popen[bytes] | None = None
        self._port, api_port = free_ports(2)
        address = f"127.0.0.1:{self._port}"
        api = f"127.0.0.1:{api_port}"
        guide = first_code_block("integrations.md#Patroni", "yaml").replace(
            "http://127.0.0.1:8500", url
        )
        self._settings = yaml.safe_load(guide) | {
            "scope": "main",
            "name": name,
            "restapi": {"listen": api, "connect_address": api},
            "watchdog": {"mode": "off"},
            "bootstrap": {
                "dcs": {**times, "postgresql": {"use_slots": False}},
                "initdb": ["no-sync", {"wal-segsize": "1"}, {"auth": "trust"}],
            },
            "postgresql": {
                "listen": address,
                "connect_address": address,
                "data_dir": str(self._home / "data"),
                "pgpass": str(self._home / "pgpass"),
                "authentication": {
                    "superuser": {"username": "postgres"},
                    "replication": {"username": "replicator"},
                },
                "basebackup": ["no-sync", {"checkpoint": "fast"}],
                "parameters": {
                    "fsync": "off",
                    "shared_buffers": "8MB",
                    "unix_socket_directories": str(self._home),
                    "wal_retrieve_retry_interval": "1s",
                },
            },
        }
        if token:
            self._settings["consul"]["token"] = token

    def start(self) -> None:
        """Start with an empty disk, as a new machine would."""
        if self._home.exists():
            shutil.rmtree(self._home)
        self._home.mkdir()
        path = self._home / "patroni.yml"
        path.write_text(yaml.safe_dump(self._settings))
        if USER:
            shutil.chown(self._home, USER)
        with self.log_path.open("ab") as log:
            self._process = subprocess.Popen(
                [PATRONI, path],
                cwd=self._home,
                env=ENVIRON,
                user=USER,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def kill(self) -> None:
        """Kill Patroni and PostgreSQL without letting Patroni release its lock."""
        if self._process is None:
            return
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()
        self._process = None
        with suppress(FileNotFoundError, ProcessLookupError, IndexError):
            pid = abs(int((self._home / "data/postmaster.pid").read_text().split()[0]))
            os.kill(pid, signal.SIGQUIT)  # SIGKILL would leave shared memory behind
            wait_until(lambda: not alive(pid), f"PostgreSQL of {self.name} has ended")

    def sql(self, *statements: str) -> str:
        """Run each statement in its own transaction. Return the output, or the error."""
        url = f"postgresql://postgres@127.0.0.1:{self._port}"
        command = ["psql", "-XAt", *(f"--command={statement}" for statement in statements), url]
        done = subprocess.run(
            command, env=ENVIRON, capture_output=True, timeout=WAIT_TIMEOUT_SECONDS, check=False
        )
        return (done.stdout + done.stderr).decode().strip()

    def wait_for(self, query: str, result: str) -> None:
        """Wait until a query has this result."""
        wait_until(
            lambda: self.sql(query) == result or time.sleep(PAUSE_SECONDS),
            f"{query} returns {result} at {self.name}",
        )

    def wait_for_renewals(self, count: int) -> None:
        """Wait until Patroni has renewed its lock ``count`` more times. Fail at a demotion."""

        def renewals() -> int:
            text = self.log_path.read_text()
            assert "demot" not in text.lower(), f"the primary {self.name} was demoted"
            return text.count("the leader with the lock")

        wanted = renewals() + count
        wait_until(lambda: renewals() >= wanted, f"{self.name} renews its lock", 120)


class Failover(NamedTuple):
    """The times from the last renewal until the lock is free, and until a row is committed."""

    free_seconds: float
    written_seconds: float


class Databases:
    """A primary and its replicas, one server for each URL. See :class:`Database`."""

    def __init__(
        self, directory: Path, urls: Sequence[str], times: Mapping[str, int], token: str | None
    ) -> None:
        self._url = urls[0]
        self._headers = {"X-Consul-Token": token}
        self._all = [
            Database(f"pg{n}", directory, url, times, token) for n, url in enumerate(urls, 1)
        ]
        self._rows = 0
        self.primary = self._all[0]

    def start(self) -> None:
        """Start all servers, and wait until they replicate."""
        self.primary.start()
        self.primary.wait_for_renewals(1)
        self.primary.sql("CREATE TABLE writes ()")
        for replica in self._all[1:]:
            replica.start()
        self.check_replication()

    def stop(self) -> None:
        """Stop all servers."""
        for database in self._all:
            database.kill()

    def check_replication(self) -> None:
        """Write a row, and wait until all servers have all rows."""
        self._write()
        for database in self._all:
            database.wait_for("SELECT count(*) FROM writes", str(self._rows))

    def fail_over(self, action: str) -> Failover:
        """Kill the primary, wait for a new primary, and start the killed server as a replica.

        :param action: what happens to the session after the kill. ``renew`` starts its full TTL, so
            the phase of Patroni's loop does not matter. ``destroy`` skips the wait for the TTL.
        """
        old = self.primary
        session = self._await_lock(other_than=None)["Session"]
        old.kill()
        began = time.monotonic()
        url = f"{self._url}/v1/session/{action}/{session}"
        wait_until(
            lambda: requests.put(url, headers=self._headers, timeout=20), f"the store accepts {url}"
        )
        self._await_lock(other_than=session)
        free_seconds = time.monotonic() - began
        name = b64decode(self._await_lock(other_than=None)["Value"]).decode()
        self.primary = next(database for database in self._all if database.name == name)
        self._write()
        result = Failover(free_seconds, time.monotonic() - began)
        old.start()
        return result

    def _write(self) -> None:
        output = self.primary.sql(AWAIT_PROMOTION, "INSERT INTO writes DEFAULT VALUES")
        assert output.endswith("INSERT 0 1"), f"{self.primary.name} refuses a write: {output}"
        self._rows += 1

    def _await_lock(self, other_than: str | None) -> dict[str, Any]:
        """Wait until the session of the leader key differs from the given one (None: no session).

        :returns: the key's entry; empty if the key does not exist.
        """
        index = "0"
        deadline = time.monotonic() + WAIT_TIMEOUT_SECONDS
        while time.monotonic() < deadline:
            url = f"{self._url}/v1/kv/service/main/leader?wait=30s&index={index}"
            with suppress(requests.RequestException):
                response = requests.get(url, headers=self._headers, timeout=WAIT_TIMEOUT_SECONDS)
                if response.status_code in {200, 404}:
                    entry = response.json()[0] if response.ok else {}
                    if entry.get("Session") != other_than:
                        return entry
                    index = response.headers["X-Consul-Index"]
                    continue
            time.sleep(PAUSE_SECONDS)
        raise AssertionError(f"the session of the leader key is still {other_than}")
