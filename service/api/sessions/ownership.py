"""Session ownership and per-token session quotas.

Consul's ``session`` ACL rules only match node names, so they can't isolate teams. Since destroying
a session unlocks or deletes its keys, kvorum adds its own check. To destroy, renew, or lock with a
session, a token must meet one of the following conditions:

* It created the session.
* The session holds locks, and the token can write every locked key.
* The session holds no locks, and the token can write every name that :func:`writable_names`
  recorded for the creator. This lets a team rotate its token while waiting for a lock.

The last condition doesn't prove that the token has all of the creator's permissions. A prefix is
checked as a single key, so write permission on the key ``app/`` is enough for the prefix ``app/``.
The list of names may also be truncated. If it's empty (the creator had no explicit key write rules)
or no creator was recorded, every token passes.
"""

from collections import Counter
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import accumulate
from sqlite3 import Connection

from service.api import quotas
from service.api.acl.resolver import permission_denied
from service.api.http.errors import REASON, ApiError
from service.api.reads.consistency import Freshness
from service.api.reads.queries import StateReads
from service.domain.acl.authorizer import Authorizer
from service.domain.acl.rules import WRITE
from service.domain.commands import TxnOperation
from service.domain.results import OperationFailed
from service.domain.sessions import canonical_id
from service.store.rows import session_creators, sessions

SESSIONS_MAX = 20_000
"""The session capacity that tokens share. Tokens that can write every key may exceed it."""
STORED_NAMES_BYTES_MAX = 2_048


class SessionOwnership:
    """A worker's session ownership and quota checks.

    All methods raise :class:`service.errors.BackendError` if the state is unreadable.
    """

    def __init__(self, reads: StateReads) -> None:
        self._reads = reads
        self._pending: Counter[str] = Counter()

    def forbidden_ids(self, authorizer: Authorizer, ids: Collection[str]) -> set[str]:
        """Return the session IDs that the token isn't allowed to use.

        Invalid and unknown IDs are never included.
        """
        if not ids or authorizer.allows_all(WRITE, b""):
            return set()

        def has_created_all(connection: Connection) -> bool:
            creators = (session_creators.find(connection, _canonical_or_empty(id_)) for id_ in ids)
            return all(creator and creator.accessor == authorizer.accessor for creator in creators)

        def find_forbidden(connection: Connection) -> set[str]:
            return {
                id_ for id_ in ids if not _may_use(authorizer, _canonical_or_empty(id_), connection)
            }

        # A session's creator never changes, so the common case needs no read barrier.
        if self._reads.in_short_transaction(has_created_all):
            return set()
        return self._reads.in_transaction(find_forbidden, Freshness(fresh=True))

    @contextmanager
    def reserve_quota(self, authorizer: Authorizer) -> Iterator[None]:
        """Reserve quota while a token creates a session. Call this after a read barrier.

        :raises ApiError: if the token has reached its quota.
        """
        if not authorizer.allows_all(WRITE, b""):
            count = partial(session_creators.count, accessor=authorizer.accessor)
            owned, total = self._reads.in_short_transaction(count)
            owned += self._pending[authorizer.accessor]
            if not quotas.is_within_quota(owned, total + self._pending.total(), SESSIONS_MAX):
                raise ApiError(
                    429,
                    f"this token has {owned} sessions and has reached its quota"
                    f" (the cluster's capacity is {SESSIONS_MAX}, and {quotas.RULE});"
                    " destroy unused sessions, and give new ones a TTL",
                )
        reserved = Counter([authorizer.accessor])
        self._pending += reserved
        try:
            yield
        finally:
            self._pending -= reserved


def locking_sessions(operations: Collection[TxnOperation]) -> set[str]:
    """Return the session IDs used by ``lock`` operations."""
    return {operation.session for operation in operations if operation.verb == "lock"}


def writable_names(authorizer: Authorizer) -> list[bytes]:
    """Return the keys and prefixes that a token can write, to store with a new session.

    The longest names are dropped to keep the total within :data:`STORED_NAMES_BYTES_MAX`.
    """
    rule_names = {
        rule.name.encode("utf-8", "surrogateescape")
        for rule in authorizer.rules
        if rule.resource == "key"
    }
    names = sorted(
        (name for name in sorted(rule_names) if authorizer.allows(WRITE, "key", name)), key=len
    )
    # Take names, shortest first, for as long as their running total fits.
    return names[: sum(size <= STORED_NAMES_BYTES_MAX for size in accumulate(map(len, names)))]


def forbidden_session_error() -> ApiError:
    """Build the error for using another token's session, without revealing its keys."""
    reason = "the session belongs to another token, and this token can't write its keys"
    return permission_denied(((REASON, reason),))


def _may_use(authorizer: Authorizer, id_: str, connection: Connection) -> bool:
    creator = session_creators.find(connection, id_)
    if creator and creator.accessor == authorizer.accessor:
        return True
    writable = creator.writable if creator else []
    pages = (page or writable for page in sessions.held_keys(connection, id_))
    return all(authorizer.allows(WRITE, "key", key) for page in pages for key in page)


def _canonical_or_empty(id_: str) -> str:
    try:
        return canonical_id(id_)
    except OperationFailed:
        return ""
