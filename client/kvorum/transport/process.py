"""The part of a connection that belongs to one process, and is made again after a fork."""

import os
import threading
from http.cookiejar import DefaultCookiePolicy
from typing import Protocol
from weakref import WeakSet

import requests
from requests.adapters import HTTPAdapter


class Closable(Protocol):
    """Something that ends when its client is closed."""

    def close(self) -> None:
        """Stop this object's work, because its client is being closed."""


class Process:
    """The HTTP session and mutex of one process. A forked child needs its own: the parent still
    reads from the inherited sockets, and the inherited mutex may stay locked for ever.
    """

    def __init__(self, adapter: HTTPAdapter, parent: "Process | None") -> None:
        self.pid = os.getpid()
        self.lock = threading.Lock()
        self.dependents: WeakSet[Closable] = WeakSet()
        self.adapter = adapter
        self.session = requests.Session()
        self.session.headers["User-Agent"] = "kvorum"
        self.session.trust_env = False  # ignore proxies and ~/.netrc
        # Threads can't share a cookie jar that changes.
        self.session.cookies.set_policy(DefaultCookiePolicy(allowed_domains=[]))
        self.session.mount("http://", adapter)
        self.session.mount("https://", adapter)
        self._parent = parent  # collecting its pools as garbage would take their locks
