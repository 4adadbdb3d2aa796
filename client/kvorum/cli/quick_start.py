"""Finds the cluster of ``kvorum dev`` or ``docker compose up`` for a command without an address.

The Python client does not search. An application must not move to another cluster only because its
own node is restarting.
"""

import socket
from contextlib import closing, suppress
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException

from kvorum.addresses import API_PORT
from kvorum.transport.variables import Variables

PORTS = (8501, 8502, 8503)
"""The ports of the three nodes."""
_HOST = "127.0.0.1"
_ANSWER_SECONDS = 3.0


def find_quick_start(variables: Variables) -> str | None:
    """Return the address of the first kvorum node that answers on the local ports 8501 to 8503.

    :returns: None if the default address applies: a variable names an address or asks for TLS, a
        program listens at the default port, or no such node runs.
    :raises AddressInvalid: when the variable ``HTTP_SSL`` is neither true nor false.
    """
    if variables.get("HTTP_ADDR") or variables.flag("HTTP_SSL", default=False):
        return None
    if not _refuses(API_PORT):
        return None
    return next((f"{_HOST}:{port}" for port in PORTS if _is_node(port)), None)


def _refuses(port: int) -> bool:
    try:
        socket.create_connection((_HOST, port), _ANSWER_SECONDS).close()
    except OSError as error:
        return isinstance(error, ConnectionRefusedError)
    return False


def _is_node(port: int) -> bool:
    """Whether a kvorum node answers at a local port. The request carries no token, because an
    unrelated program may listen there.
    """
    connection = HTTPConnection(_HOST, port, timeout=_ANSWER_SECONDS)
    with closing(connection), suppress(OSError, HTTPException):
        connection.request("GET", "/livez")
        response = connection.getresponse()
        return response.status == HTTPStatus.OK and response.read(16).strip() == b"ok"
    return False
