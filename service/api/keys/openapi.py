"""The OpenAPI description of ``/v1/kv``, including the parameters that features add to it."""

from typing import Annotated, NotRequired, TypedDict

from service.api.native.problems import PROBLEM_CONTENT_TYPE, Error
from service.api.openapi import common
from service.api.openapi.annotations import note
from service.api.openapi.operations import (
    JSON,
    UINT64,
    Operation,
    RawBytes,
    Response,
    flag,
    header,
    path,
    query,
)


class Entry(TypedDict):
    """A key with its value and metadata.

    :param Key: the full name of the key.
    :param Value: the base64-encoded value, or null if it's empty.
    :param Flags: a number that your application stored with the key.
    :param LockIndex: how many times the key has been locked since its last ordinary write.
    :param Session: the ID of the session that holds the lock, if any.
    :param CreateIndex: the index at which the key was created.
    :param ModifyIndex: the index at which the key last changed. Use it for compare-and-swap.
    """

    Key: str
    Value: bytes | None
    Flags: int
    LockIndex: int
    Session: NotRequired[str]
    CreateIndex: int
    ModifyIndex: int


class PreconditionError(Error):
    """The error for a request whose If-Match or If-None-Match condition failed."""

    modify_index: Annotated[int, note("The key's current ModifyIndex, or 0 if it doesn't exist.")]


_KEY = path(
    "key",
    "The key or prefix, such as `app/db/host`. You can send slashes as they are or encode them as"
    " `%2F`. An empty prefix matches every key.",
)
_WRITE_PARAMETERS = (
    header("If-Match", "Require the key to have one of these ETags, or to exist (`*`)."),
    header("If-None-Match", "Require the key to have none of these ETags, or not to exist (`*`)."),
    *common.WRITE_PARAMETERS,
    *common.COMMON_PARAMETERS,
    *common.SCOPE_PARAMETERS,
)
_KEY_HEADERS = {
    "ETag": "The key's ModifyIndex in quotes.",
    "X-Kvorum-Expires": "When the key expires (RFC 3339), if it has a TTL.",
}
_READ_HEADERS = {
    **common.BLOCKING_READ_HEADERS,
    "X-Kvorum-At": "The index that `at` resolved to.",
    "X-Kvorum-Cluster": "The ID of the cluster whose history was read, with `at`.",
    "X-Cache": "`HIT`, `MISS`, or `BYPASS`, if the Redis cache handled the read.",
    "Age": "The age of a cache hit in seconds.",
}
_WRITE_RESPONSES = {
    200: Response(
        "`true` on success, or `false` if a compare-and-swap or lock operation failed.",
        {JSON: bool},
        common.WRITE_HEADERS | _KEY_HEADERS,
    ),
    412: Response(
        "The If-Match or If-None-Match condition failed.",
        {PROBLEM_CONTENT_TYPE[1]: PreconditionError},
        common.WRITE_HEADERS | common.ERROR_HEADERS | _KEY_HEADERS,
    ),
}

GET_KEY = Operation(
    id="getKey",
    parameters=[
        _KEY,
        flag("raw", "Return a single key's value as is, without JSON or base64."),
        flag("recurse", "Return every entry whose key starts with the prefix."),
        flag("keys", "Return just the names of the keys that start with the prefix."),
        query("separator", "With `keys`, cut each name off after the next separator, such as `/`."),
        query("seperator", "A misspelling of `separator` that Consul accepts.")
        | {"deprecated": True},
        flag("exact-keys", "In listings, escape invalid UTF-8 in keys instead of replacing it."),
        flag("cached", "Use the Redis cache, if it's enabled. The result may be out of date."),
        query("at", "Read the data as of a past index or RFC 3339 timestamp."),
        *common.BLOCKING_PARAMETERS,
        *common.CONSISTENCY_PARAMETERS,
        *common.COMMON_PARAMETERS,
        *common.SCOPE_PARAMETERS,
        header("If-Match", "Respond with 412 unless the key has one of these ETags."),
        header("If-None-Match", "Respond with 304 if the key has one of these ETags."),
        header("Cache-Control", "With `cached`, `max-age=N` limits a hit's age to N seconds."),
    ],
    responses={
        200: Response(
            "An array of entries, an array of names (with `keys`), or the value (with `raw`).",
            {JSON: list[Entry] | list[str], "text/plain": RawBytes},
            _READ_HEADERS | _KEY_HEADERS,
        ),
        304: Response("The key matches If-None-Match.", headers=_READ_HEADERS | _KEY_HEADERS),
        404: Response("No matching key exists.", headers=_READ_HEADERS),
        412: _WRITE_RESPONSES[412],
    },
)

PUT_KEY = Operation(
    id="putKey",
    parameters=[
        _KEY,
        query("cas", "Only write if the key has this ModifyIndex. Use 0 for a new key.", UINT64),
        query("flags", "A number to store with the key, for your application's own use.", UINT64),
        query("ttl", "Delete the key after this duration, from `1s` to `365d`."),
        query("acquire", "Only write if the session with this ID can lock the key."),
        query("release", "Only write if the session with this ID holds the lock, and release it."),
        *_WRITE_PARAMETERS,
    ],
    body={"application/octet-stream": RawBytes},
    responses=_WRITE_RESPONSES,
)

DELETE_KEY = Operation(
    id="deleteKey",
    parameters=[
        _KEY,
        flag("recurse", "Delete every key that starts with the prefix."),
        query("cas", "Only delete the key if it has this ModifyIndex.", UINT64),
        *_WRITE_PARAMETERS,
    ],
    responses=_WRITE_RESPONSES,
)
