"""Connection pools with a short timeout that only applies to connecting.

urllib3 also sends the request body under its connect timeout, so passing a short one would fail any
upload that stalls for a moment.
"""

from typing import cast

from urllib3 import HTTPConnectionPool, HTTPSConnectionPool
from urllib3.connection import HTTPConnection, HTTPSConnection

CONNECT_SECONDS = 3.0


class _Connection(HTTPConnection):
    def connect(self) -> None:
        seconds = cast("float", self.timeout)  # the client always sets one
        self.timeout = min(seconds, CONNECT_SECONDS)
        super().connect()
        self.timeout = seconds
        self.sock.settimeout(seconds)


class _TlsConnection(_Connection, HTTPSConnection):
    pass


class _Pool(HTTPConnectionPool):
    ConnectionCls = _Connection


class _TlsPool(HTTPSConnectionPool):
    ConnectionCls = _TlsConnection


POOL_CLASSES = {"http": _Pool, "https": _TlsPool}
