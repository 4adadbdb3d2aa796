"""Consul clients that generate traffic through a proxy while their keys are being migrated."""

import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from threading import Event
from typing import Any

import requests

from tests.support.polling import wait_until

PAUSED = "writes are paused"
LOCK = "shop/lock"
FOLDERS = ("shop", "blog")
TURN_SECONDS = 0.1


class Api:
    """An API client with one keep-alive connection and no retries."""

    def __init__(self, url: str, token: str) -> None:
        self.url = url
        self.session = requests.Session()
        self.session.headers["X-Consul-Token"] = token

    def send(self, method: str, path: str, **options: Any) -> requests.Response:
        """Send a request to a path under ``/v1/``."""
        return self.session.request(method, f"{self.url}/v1/{path}", timeout=120, **options)

    def call(self, method: str, path: str, **options: Any) -> Any:
        """Send a request that must succeed, and return its JSON."""
        response = self.send(method, path, **options)
        assert response.ok, (method, path, response.status_code, response.text)
        return response.json() if response.content else None


class Clients:
    """A reader, writer, and watcher for each prefix, plus clients that compete for a lock.

    :ivar written: the number of acknowledged writes, by prefix.
    :ivar pauses: how many seconds each write pause lasted, by prefix.
    :ivar seen: the last ``pool`` value that the watcher saw, by prefix.
    :ivar holder: the session that believes it holds the lock, or an empty string.
    """

    def __init__(self, url: str, token: str) -> None:
        self.reads: Counter[str] = Counter()
        self.written: Counter[str] = Counter()
        self.pauses: dict[str, list[float]] = {folder: [] for folder in FOLDERS}
        self.seen: dict[str, str] = {}
        self.holder = ""
        self._connect = partial(Api, url, token)
        self._stopping = Event()

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run the clients during the block, then re-raise the first client error."""
        with ThreadPoolExecutor(3 * len(FOLDERS)) as pool:
            jobs = [
                pool.submit(self._run, work, folder)
                for work in (self._read, self._write, self._watch)
                for folder in FOLDERS
            ]
            try:
                yield
            finally:
                self._stopping.set()
                for job in jobs:
                    job.result()

    def wait_for_writes(self) -> None:
        """Wait until each writer has written again."""
        before = self.written.copy()
        wait_until(lambda: len(self.written - before) == len(FOLDERS), "the writers write")

    def try_lock(self, api: Api) -> bool:
        """Try to take the lock with a new session. Fail if it then has two holders."""
        session = api.call("PUT", "session/create", json={"TTL": "600s", "LockDelay": "1ms"})["ID"]
        response = api.send("PUT", f"kv/{LOCK}?acquire={session}")
        assert response.text.strip() in {"true", "false", PAUSED}, response.text
        if response.text.strip() != "true":
            return False
        assert not self.holder, "the lock has two holders"
        self.holder = session
        return True

    def stop_holder(self, api: Api) -> None:
        """Release the lock, as its holder does when it stops."""
        assert api.call("PUT", f"kv/{LOCK}?release={self.holder}")
        self.holder = ""

    def _run(self, work: Callable[[Api, str], None], folder: str) -> None:
        api = self._connect()
        with api.session:
            work(api, folder)

    def _read(self, api: Api, folder: str) -> None:
        while not self._stopping.wait(TURN_SECONDS):
            count = self.written[folder]
            newest = f"written/{count - 1}" if count else "pool"
            assert api.call("GET", f"kv/{folder}/{newest}?dc=eu1")
            assert api.call("GET", "health/service/app1")
            self.reads[folder] += 2

    def _write(self, api: Api, folder: str) -> None:
        written_at = time.monotonic()
        was_paused = False
        while not self._stopping.wait(TURN_SECONDS):
            response = api.send("PUT", f"kv/{folder}/written/{self.written[folder]}", data="x")
            if response.text != PAUSED:
                assert response.text.strip() == "true", response.text
                if was_paused:
                    self.pauses[folder].append(round(time.monotonic() - written_at, 1))
                written_at = time.monotonic()
                self.written[folder] += 1
            was_paused = response.text == PAUSED

    def _watch(self, api: Api, folder: str) -> None:
        index = "0"
        while not self._stopping.is_set():
            response = api.send("GET", f"kv/{folder}/pool?raw&wait=10m&index={index}")
            assert response.ok, response.text
            if response.headers["X-Consul-Index"] != index:
                self.seen[folder] = response.text
            index = response.headers["X-Consul-Index"]
