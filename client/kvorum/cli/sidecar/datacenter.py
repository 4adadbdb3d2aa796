"""Verification of the ``?dc`` parameter for reads that the sidecar serves locally."""

import hashlib
import json
from contextlib import suppress
from pathlib import Path

from kvorum.errors import ClientError
from kvorum.transport.connection import Connection, Request


class Datacenter:
    """The cluster's datacenter name, which a node confirms the first time that a client uses it.

    :param directory: where to record the name, so that it still works if the sidecar restarts
        during an outage.
    """

    def __init__(self, node: Connection, directory: Path) -> None:
        self._node = node
        self._directory = directory
        self._confirmed = ""

    def check(self, name: str) -> None:
        """Raise :class:`ClientError` unless ``name`` is empty or the cluster's datacenter."""
        if name in ("", self._confirmed):
            return
        digest = hashlib.sha256(json.dumps([sorted(self._node.urls), name]).encode()).hexdigest()
        record = self._directory / f".datacenter-{digest[:16]}"
        try:
            record.stat()
        except OSError:
            self._ask_node(name)
            with suppress(OSError):  # the cache directory is optional
                self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
                record.touch()
        self._confirmed = name

    def _ask_node(self, name: str) -> None:
        query = {"dc": name.encode("utf-8", "surrogateescape")}
        request = Request("GET", "/v1/status/leader", query)
        try:
            response = self._node.send(request, retry=False)
            if response.status_code != 200:
                raise self._node.response_error(request, response)
            self._node.json(response, str)
        except ClientError as error:
            # Passing on a proxy's 200 or 404 would look like a value or a missing key.
            message = f"can't confirm that this is datacenter {name!r}: {error}"
            raise ClientError(message, status=500) from error
