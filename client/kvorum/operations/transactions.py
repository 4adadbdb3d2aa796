"""Transaction helpers, used for batch writes and for keys that aren't valid in a URL path.

Nodes redirect paths that contain ``//``, ``/./``, or ``/../``, and reject paths that are too long
or unprintable. Transactions avoid those limits by sending keys in the JSON body.
"""

import json
from base64 import b64encode
from collections.abc import Sequence
from typing import Any

import requests

from kvorum import responses
from kvorum.errors import ClientError
from kvorum.responses import Entry
from kvorum.text import is_utf8
from kvorum.transport.connection import NOTHING, Connection, Headers, Parameters, Request

# A failed CAS and a missing key are normal results, but the transaction API has no error codes, so
# we have to recognize them by the end of the message.
_CAS_FAILED_SUFFIX = ", index is stale"
_MISSING_KEY_SUFFIX = " doesn't exist"
_DENIED = "Permission denied"

Operation = dict[str, str | int]


def as_bytes(value: object) -> bytes:
    """Convert a string or bytes-like value to bytes, using UTF-8 for strings.

    :raises TypeError: for any other type. Otherwise, requests would silently form-encode a dict or
        send None as an empty value.
    """
    if isinstance(value, str):
        return value.encode()
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    raise TypeError(
        f"the value has the type {type(value).__name__}; expected bytes or str, for example from"
        " json.dumps(value)"
    )


def operation(
    verb: str, key: str, value: bytes | str = b"", flags: int = 0, index: int | None = None
) -> Operation:
    """Build a transaction operation.

    :raises ClientError: if the key isn't valid UTF-8, since the node would decode it as a different
        key.
    """
    if not is_utf8(key):
        raise ClientError(
            f"the key {key!r} must be sent in a transaction, but a transaction accepts only keys in"
            " UTF-8; rename the key"
        )
    encoded = b64encode(as_bytes(value)).decode()
    result: Operation = {"Verb": verb, "Key": key, "Value": encoded, "Flags": flags}
    return result if index is None else result | {"Index": index}


def write(node: Connection, operations: Sequence[Operation], headers: Headers) -> bool:
    """Send a write transaction, returning False if a CAS check fails."""
    response = _send(node, operations, _CAS_FAILED_SUFFIX, NOTHING, headers)
    if response is None:
        return False
    # The field is always present, but it's empty or null if the transaction only deletes keys.
    if "Results" not in node.write_json(response, dict):
        raise node.unconfirmed_error(response, "the transaction's results")
    return True


def get(node: Connection, key: str, consistency: Parameters) -> Entry | None:
    """Read a key, or return None if it doesn't exist."""
    entries = _read(node, operation("get", key), consistency)
    # A missing key gives None. An empty result means that ACLs filtered the key out.
    if entries == []:
        raise ClientError(_permission_message(operation("get", key)), status=403)
    return entries[0] if entries else None


def get_tree(node: Connection, prefix: str, consistency: Parameters) -> list[Entry]:
    """Read all keys under a prefix."""
    return _read(node, operation("get-tree", prefix), consistency) or []


def _read(node: Connection, op: Operation, consistency: Parameters) -> list[Entry] | None:
    response = _send(node, [op], _MISSING_KEY_SUFFIX, consistency, None)
    if response is None:
        return None
    return [
        responses.entry(result.get("KV"))
        for result in node.json(response, dict).get("Results") or []
    ]


def _send(
    node: Connection,
    operations: Sequence[Operation],
    expected_error: str,
    parameters: Parameters,
    headers: Headers | None,
) -> requests.Response | None:
    """Send a transaction. Return None if its error text ends with ``expected_error``.

    :param headers: the headers of a write; None for a transaction that only reads.
    """
    body = json.dumps([{"KV": operation} for operation in operations], ensure_ascii=False).encode()
    request = Request("PUT", "/v1/txn", parameters, body, headers or NOTHING, reads=headers is None)
    response = node.send(
        request._replace(has_index=any(operation.get("Index") for operation in operations))
    )
    if response.status_code == 200:
        return response
    position, error = _first_error(response)
    if error.endswith(expected_error):
        return None
    if error == _DENIED and position < len(operations):
        error = _permission_message(operations[position])
    raise node.response_error(request, response, error)


def _permission_message(op: Operation) -> str:
    """Build an error that names the missing permission, which transaction responses omit."""
    verb = str(op["Verb"])
    key = json.dumps(op["Key"])
    resource = "key_prefix" if verb.endswith("-tree") else "key"
    level = "read" if verb.startswith("get") else "write"
    return f"{_DENIED} (the token needs the permission {resource}:{level} on {key})"


def _first_error(response: requests.Response) -> tuple[int, str]:
    """Return the index and message of the first failed operation, or ``(0, "")`` if none."""
    try:
        content: Any = response.json()
        return int(content["Errors"][0].get("OpIndex", 0)), str(content["Errors"][0]["What"])
    except (ValueError, LookupError, TypeError, AttributeError):
        return 0, ""
