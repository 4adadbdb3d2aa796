"""Replicates writes through the log, and implements the header ``Idempotency-Key``, with which a
client can safely repeat a write.

A write with this header becomes one command. The command contains the idempotency key, a digest of
the request, and the limits that determine when each node removes old idempotency keys. Of the
origin, only the token is part of the digest. The rest of the origin and the generated id of a new
session are left out, because these values can change when the client repeats the request. If the
client repeats the creation of a session, the response contains the session id of the first attempt.
"""

from collections.abc import Mapping
from hashlib import sha256
from http import HTTPStatus
from typing import Any, NamedTuple

import gevent
import msgspec

from kvorum.errors import REJECTED, UNKNOWN
from service.api.go.numbers import parse_uint64
from service.api.http import attribution
from service.api.http.errors import OUTCOME, READ_METHODS, RequestRefused
from service.api.http.responses import json
from service.api.http.types import Answer, Headers
from service.domain.codec import encode
from service.domain.commands import (
    KeyCommand,
    KvConditional,
    KvExpiring,
    Once,
    Permitted,
    SessionCreate,
    SessionDestroy,
)
from service.domain.origin import Origin
from service.domain.quoting import quote
from service.domain.results import OnceResult, Verdict, acl_moved, decode_once
from service.ipc.client import AgentClient
from service.ipc.membership import TYPE_PREFIX
from service.settings.reloadable import ReloadableSettings
from service.worker.shared import client_of

IDEMPOTENCY_KEY, SINCE = "HTTP_IDEMPOTENCY_KEY", "HTTP_X_KVORUM_SINCE"
KEY_CHARACTERS_MAX = 255
REPLAYED = ("Idempotency-Replayed", "true")
_PROBLEM = ("Content-Type", "application/problem+json")

Write = KeyCommand | SessionCreate | SessionDestroy


class Done(NamedTuple):
    """The result of a write.

    :ivar result: the encoded result; see :mod:`service.domain.results`.
    :ivar memo: the parameter ``memo`` of :meth:`Writes.propose`. If an earlier request with the
        same idempotency key was applied, this is the value from that request.
    :ivar headers: additional headers for the response.
    """

    result: bytes
    memo: bytes
    headers: Headers


class KeyRefused(RequestRefused):
    """The request was refused because of its idempotency key: the key was used for a different
    request, or the result of an earlier attempt may have been removed. This attempt has changed
    nothing.

    :param outcome: "rejected", or "unknown" if an earlier attempt may have been applied.
    """

    def __init__(self, status: HTTPStatus, kind: str, detail: str, outcome: str) -> None:
        super().__init__(status, detail)
        self._kind = kind
        self._outcome = outcome

    def answer(self, method: str) -> Answer:
        """Create the error response (RFC 9457)."""
        title = HTTPStatus(self.status).phrase
        body = {
            "type": TYPE_PREFIX + self._kind,
            "title": title,
            "status": int(self.status),
            "detail": self.text,
            "outcome": self._outcome,
        }
        headers = [_PROBLEM] if method in READ_METHODS else [_PROBLEM, (OUTCOME, self._outcome)]
        return json(body), self.status, headers


class PermissionOutdated(Exception):
    """The ACL has changed since the permission was checked. Nothing was written."""


class Writes:
    """Replicates the writes of a worker."""

    def __init__(self, backend: AgentClient, live: ReloadableSettings) -> None:
        self._backend = backend
        self._live = live

    def origin(self, environ: Mapping[str, Any], actor: str) -> Origin:
        """Return the origin of the request that the current greenlet serves; see
        :func:`service.api.http.attribution.origin`.
        """
        peer = environ.get("REMOTE_ADDR") or client_of(gevent.getcurrent())
        return attribution.origin(environ, actor, peer, self._live.now.api_trusted_proxies)

    def propose(
        self,
        command: Write,
        environ: Mapping[str, Any],
        memo: bytes = b"",
        seen_index: int | None = None,
        *,
        requested: Write | None = None,
    ) -> Done:
        """Replicate a command. If the request has an idempotency key, the command is applied only
        once, even if the client repeats the request.

        :param memo: this value is stored with the result. If the client repeats the request, the
            stored value is returned.
        :param seen_index: when the permission was checked, the last change of the ACL had this
            index. If the ACL has changed again since the check, the command is not applied. With
            None, a later change of the ACL does not matter.
        :param requested: the command as the client has requested it, if ``command`` also depends on
            the permissions or the feature level. These can change between two attempts.
        :raises PermissionOutdated: when the ACL has changed since ``seen_index``.
        :raises BackendError: when the command was not applied, or its outcome is unknown.
        :raises RequestRefused: when the idempotency key can't be used.
        """
        if IDEMPOTENCY_KEY not in environ:
            return Done(self._send(command, seen_index), memo, [])
        key, since = _key(environ[IDEMPOTENCY_KEY]), _since(environ)
        settings = self._live.now
        limits = settings.idempotency_entries, settings.idempotency_bytes
        once = Once(key, _digest(requested or command), command, memo, since, *limits)
        result = decode_once(self._send(once, seen_index))
        _check(key, result)
        return Done(
            result.result, result.memo, [REPLAYED] if result.verdict is Verdict.AGAIN else []
        )

    def _send(self, command: Write | Once, seen_index: int | None) -> bytes:
        if seen_index is None:
            return self._backend.propose(encode(command))
        result = self._backend.propose(encode(Permitted(seen_index, command)))
        if acl_moved(result):
            raise PermissionOutdated
        return result


def _check(key: str, result: OnceResult) -> None:
    if result.verdict is Verdict.OTHER:
        # The text does not name ``first_index``, because a restore shifts the stored indexes.
        text = f"Idempotency-Key {quote(key)} belongs to another request; nothing has changed"
        raise KeyRefused(HTTPStatus.UNPROCESSABLE_ENTITY, "idempotency-key-reused", text, REJECTED)
    if result.verdict is Verdict.AGAIN and not result.result:
        text = (
            f"the transaction with Idempotency-Key {quote(key)} was carried out earlier, and was"
            " not repeated; its result is gone, because it contained a value that was purged"
        )
        # "Rejected" would let a client believe that the transaction has had no effect.
        raise KeyRefused(HTTPStatus.GONE, "idempotency-result-purged", text, UNKNOWN)
    if result.verdict is Verdict.FORGOTTEN:
        text = (
            "results of requests this old were deleted, so it is unknown whether the request with"
            f" Idempotency-Key {quote(key)} was carried out"
        )
        raise KeyRefused(HTTPStatus.CONFLICT, "idempotency-key-forgotten", text, UNKNOWN)


def _key(text: str) -> str:
    if not text or len(text) > KEY_CHARACTERS_MAX or not text.isascii() or not text.isprintable():
        shown = quote(text[:KEY_CHARACTERS_MAX])
        raise RequestRefused(
            400,
            f"Idempotency-Key is {shown} (length {len(text)}); 1 to {KEY_CHARACTERS_MAX} printable"
            " ASCII characters are allowed.",
        )
    return text


def _since(environ: Mapping[str, Any]) -> int | None:
    if SINCE not in environ:
        return None
    try:
        return parse_uint64(environ[SINCE])
    except ValueError:
        raise RequestRefused(
            400, f"X-Kvorum-Since is {quote(environ[SINCE])}; expected a log index."
        ) from None


def _digest(command: Write) -> bytes:
    return sha256(encode(_essence(command))).digest()


def _essence(command: Write) -> Write:
    """Return the command without the parts that can change when the client repeats the request."""
    if isinstance(command, KvConditional | KvExpiring):
        return msgspec.structs.replace(command, command=_essence(command.command))
    if isinstance(command, SessionCreate):
        command = msgspec.structs.replace(command, session=command.session._replace(id=""))
    # All versions must compute the same digest, so the origin has the three fields of level 1.
    essence: Write = msgspec.structs.replace(command, origin=(command.origin.actor, "", ""))
    return essence
