"""Implements ``/v1/kv/``, without Flask.

Each method takes the decoded key, the parsed parameters and the WSGI environment, and returns
status, headers and body. The Flask views and the fast path call the same methods.
"""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from service.api.access import Access, read_body
from service.api.acl.resolver import denied
from service.api.http import params as parameters
from service.api.http.errors import RequestRefused, backend_failure
from service.api.http.params import Params
from service.api.http.responses import JSON, NOT_FOUND, NOT_MODIFIED, OK, RAW_HEADERS, entry, pretty
from service.api.http.types import Answer, Environ, Headers, LongAnswer
from service.api.keys.conditions import (
    IF_MATCH,
    IF_NONE_MATCH,
    entity_tag,
    guarded,
    is_known,
    refuse,
    written,
)
from service.api.reads.queries import Kind, Query
from service.api.reads.response_cache import CacheDependencies
from service.domain.acl.authorizer import EVERYTHING, Authorizer
from service.domain.acl.rules import READ, WRITE
from service.domain.commands import (
    KeyCommand,
    KvDelete,
    KvDeleteTree,
    KvLock,
    KvPut,
    Origin,
    TxnOperation,
)
from service.domain.entries import Row
from service.domain.results import WriteResult, decode
from service.errors import BackendError
from service.settings.reloadable import ReloadableSettings

if TYPE_CHECKING:
    from service.features.redis_cache.reads import (
        Cache,  # imports the Redis client, which few nodes need
    )

_OfKeys = KvPut | KvDelete | KvDeleteTree | KvLock

METHODS = ("OPTIONS", "GET", "PUT", "DELETE")


class KeyValue:
    """Handles a worker's requests to ``/v1/kv/``."""

    def __init__(self, access: Access, live: ReloadableSettings, cache: "Cache | None") -> None:
        self._access = access
        self._live = live
        self._cache = cache

    # -- GET --

    def get_one(
        self, key: bytes, params: Params, environ: Environ, basis: CacheDependencies | None = None
    ) -> Answer:
        """GET: return a key with its metadata, or only the value with ``?raw``.

        :param basis: in this object, the method records what the response depends on. The cache of
            responses needs this information.
        """
        try:
            parameters.check_cache_control(environ)
            _require(key)
            parameters.check_namespace(environ, params)
            self._access.check_datacenter(params)
            if params.cached and self._cache is not None and not (params.stale or params.index):
                return self._get_cached(self._cache, key, params, environ)
            result = self._access.read(
                Query(Kind.KEY, key, token=self._access.permissions.token(environ)), params, basis
            )
        except RequestRefused as refused:
            return refused.answer("GET")
        except BackendError as error:
            return backend_failure(error, "GET")
        return _one(result.row, self._access.headers(result, params), params, environ)

    def _get_cached(self, cache: "Cache", key: bytes, params: Params, environ: Environ) -> Answer:
        require = partial(self._access.permissions.require_local, environ, READ, "key", key)
        require()
        found, headers = cache.read(
            key, parameters.max_age_seconds(environ), lambda: self._access.reads.read_one(key)
        )
        require()  # the result may be newer than the permissions of the first check
        hit = len(headers) > 1
        return _one(
            found.row, self._access.index_headers(found.index, hit) + headers, params, environ
        )

    def get_many(
        self,
        prefix: bytes,
        params: Params,
        environ: Environ,
        basis: CacheDependencies | None = None,
    ) -> LongAnswer:
        """GET: list all keys with a prefix. With ``?keys``, the list contains only the names of the
        keys. With ``?recurse``, the list also contains the values. For ``basis`` see
        :meth:`get_one`.
        """
        kind, separator = (Kind.NAMES, params.separator) if params.keys else (Kind.TREE, b"")
        try:
            parameters.check_headers(environ, params)
            self._access.check_datacenter(params)
            token = self._access.permissions.token(environ)
            result = self._access.read(
                Query(
                    kind,
                    prefix,
                    separator,
                    token=token,
                    exact=params.exact_keys,
                    pretty=params.pretty,
                ),
                params,
                basis,
            )
        except RequestRefused as refused:
            return refused.answer("GET")
        except BackendError as error:
            return backend_failure(error, "GET")
        headers = self._access.headers(result, params)
        if result.body is None:
            return NOT_FOUND, headers, b""
        return OK, [JSON, *headers], result.body

    # -- PUT and DELETE --

    def put_one(self, key: bytes, params: Params, environ: Environ) -> Answer:
        """PUT: set a key. The body of the response is ``true``, or ``false`` if a condition did not
        hold.
        """
        try:
            parameters.check_headers(environ, params)
            _require(key)
            options = parameters.parse_put(params)
            value = read_body(
                environ,
                self._live.now.kv_value_bytes_max,
                "kv_value_bytes_max",
                "kv_max_value_size",
            )
            self._access.check_datacenter(params)
            make = _lock if options.acquire is not None or options.release is not None else _put
            result, headers = self._write(
                partial(make, key, value, options),
                options.cas,
                environ,
                key,
            )
        except RequestRefused as refused:
            return refused.answer("PUT")
        except BackendError as error:
            return backend_failure(error, "PUT")
        return written(result, params, headers)

    def delete(self, key: bytes, params: Params, environ: Environ) -> Answer:
        """DELETE: delete a key, or all keys with a prefix if the request has ``?recurse``."""
        try:
            parameters.check_headers(environ, params)
            parameters.refuse_conflicts(params.query, "recurse", "cas")
            if not params.recurse:
                _require(key)
            cas = parameters.parse_delete_cas(params)
            self._access.check_datacenter(params)
            if params.recurse:
                refuse(environ)
                result, headers = self._write(
                    partial(KvDeleteTree, key), cas, environ, key, "key_prefix"
                )
            else:
                result, headers = self._write(partial(KvDelete, key, cas), cas, environ, key)
        except RequestRefused as refused:
            return refused.answer("DELETE")
        except BackendError as error:
            return backend_failure(error, "DELETE")
        return written(result, params, headers)

    def _write(
        self,
        make: Callable[[Origin], _OfKeys],
        cas: int | None,
        environ: Environ,
        key: bytes,
        resource: str = "key",
    ) -> tuple[WriteResult, Headers]:
        """Check the permission for a write, then replicate its command.

        :param make: creates the command.
        :param resource: ``key_prefix`` if the write affects all keys that begin with ``key``.
        """

        def may(who: Authorizer) -> bool:
            return who.may(WRITE, "key", key) if resource == "key" else who.may_on_all(WRITE, key)

        def write(who: Authorizer, seen_index: int | None) -> tuple[WriteResult, Headers]:
            if who is not EVERYTHING and not may(who):
                raise denied(WRITE, resource, key)
            command: KeyCommand = make(parameters.origin(environ, who.accessor))
            if (IF_MATCH in environ or IF_NONE_MATCH in environ) and isinstance(
                command, KvPut | KvDelete | KvLock
            ):
                command = guarded(environ, command, cas)
            done = self._access.writes.propose(command, environ, seen_index=seen_index)
            return decode(done.result), done.headers

        result, headers = self._access.permissions.execute(environ, may, write)
        if result.error:
            raise RequestRefused(500, result.error, tuple(headers))
        return result, headers


def _put(key: bytes, value: bytes, options: parameters.PutParams, origin: Origin) -> KvPut:
    return KvPut(key, value, options.flags, options.cas, origin)


def _lock(key: bytes, value: bytes, options: parameters.PutParams, origin: Origin) -> KvLock:
    verb, session = (
        ("unlock", options.release or "") if options.acquire is None else ("lock", options.acquire)
    )
    named = session.encode("utf-8", "surrogateescape").decode("utf-8", "replace")
    return KvLock(TxnOperation(verb, key, value, options.flags, session=named), origin)


def _require(key: bytes) -> None:
    if not key:
        raise RequestRefused(400, "Missing key name")


def _one(row: Row | None, headers: Headers, params: Params, environ: Environ) -> Answer:
    if row is None:
        return NOT_FOUND, headers, b""
    headers.append(entity_tag(row.modify_index))
    if IF_NONE_MATCH in environ and is_known(environ, row.modify_index):
        return NOT_MODIFIED, headers, b""
    if params.raw:
        return OK, [*RAW_HEADERS, *headers], row.value
    body = b"[%b]" % entry(row)
    return OK, [JSON, *headers], pretty(body) if params.pretty else body
