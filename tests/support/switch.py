"""An address in front of a node, which a test can cut, silence or lead to another node."""

import select
import socket
import threading
from contextlib import suppress
from urllib.parse import urlsplit


class Switch:
    """Passes TCP connections on to a URL.

    :ivar requests: the first lines of the requests that have passed.
    """

    SILENT, DOWN = "silent", "down"

    def __init__(self, target: str) -> None:
        self._target = target
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self.requests: list[str] = []
        self._open: set[socket.socket] = set()
        self._threads = [threading.Thread(target=self._accept)]
        self._threads[0].start()

    def lead_to(self, target: str) -> None:
        """Break all connections. New ones go to a URL, get no answer, or are closed at once."""
        self._target = target
        for one in list(self._open):
            with suppress(OSError):
                one.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        """End all connections and threads."""
        self._listener.shutdown(socket.SHUT_RDWR)
        self._threads[0].join()
        self._listener.close()
        self.lead_to(self.DOWN)
        for thread in self._threads:
            thread.join()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                near, _ = self._listener.accept()
                self._open.add(near)
                self._threads.append(threading.Thread(target=self._serve, args=[near]))
                self._threads[-1].start()

    def _serve(self, near: socket.socket) -> None:
        with near, suppress(OSError):
            if (target := self._target) == self.SILENT:
                while near.recv(65536):
                    pass
            elif target != self.DOWN:
                with socket.create_connection(("127.0.0.1", urlsplit(target).port)) as far:
                    self._pass_on(near, far)
        self._open.discard(near)

    def _pass_on(self, near: socket.socket, far: socket.socket) -> None:
        while True:
            for source in select.select([near, far], [], [])[0]:
                if not (data := source.recv(65536)):
                    return
                if source is near and data.startswith((b"GET /", b"PUT /")):
                    self.requests.append(data.partition(b"\r")[0].decode())
                (far if source is near else near).sendall(data)
