"""ACL updates with optimistic concurrency control.

The worker validates a change against the current ACL records and proposes it. If another request
modified the records in between, the proposal has no effect and the worker retries. To reduce
contention, each worker runs one change at a time per calling token.
"""

import random
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from sqlite3 import Connection
from typing import NamedTuple

import gevent
from flask import request

from service.api import quotas
from service.api.acl import links
from service.api.acl.recheck import recheck_permissions
from service.api.acl.resolver import denied
from service.api.http.errors import ApiError
from service.api.reads.consistency import Freshness
from service.api.reads.queries import Query, Result, Source
from service.api.services import request_origin, services
from service.domain.acl.authorizer import Authorizer
from service.domain.acl.records import (
    ANONYMOUS_ID,
    MANAGEMENT_ID,
    Record,
    Token,
    anonymous_token,
    management_policy,
    secret_hash,
)
from service.domain.acl.rules import READ
from service.domain.codec import encode
from service.domain.commands import AclChange
from service.domain.results import AclResult, decode_acl
from service.store.reader import Reader
from service.store.rows import acl as acl_rows
from service.store.rows.acl import AclState

ATTEMPTS = 100
BACKOFF_SECONDS = 0.005
"""How much the maximum backoff grows with each attempt."""


class Draft(NamedTuple):
    """An ACL change that hasn't been proposed yet.

    :ivar deletes: the row IDs to delete, from :func:`service.domain.acl.records.row_id`.
    :ivar bootstraps: whether the change creates the first management token.
    """

    puts: list[Record] = []  # noqa: RUF012 - the default list is never changed
    deletes: list[str] = []  # noqa: RUF012 - the default list is never changed
    bootstraps: bool = False


def _read_acl(query: Query, state: Reader, authorizer: Authorizer) -> Result:
    if not authorizer.allows(READ, "acl"):
        raise denied(READ, "acl")
    acl, applied = state.tables(acl_rows.read_all)
    return Result(acl.indexes.get(query.key.decode(), 1), applied, found=acl)


ACL = Source(_read_acl, acl_rows.RECORDS)
"""The query source for all ACL records. ``Query.key`` selects which record kind's index to
report.
"""


def change_acl(
    actor: str, build: Callable[[AclState], Draft | None], *, accessor: str = "", secret: str = ""
) -> tuple[AclState, AclResult | None]:
    """Build and commit an ACL change, retrying on conflicts.

    :param actor: the accessor ID of the caller's token.
    :param build: takes the current ACL records and returns the change, or None for a no-op. It sees
        every policy and role. Since there can be thousands of tokens, it only sees those selected
        by ``accessor`` and ``secret``.
    :param accessor: the unvalidated accessor ID that the request refers to, if any.
    :param secret: the secret that the request specifies, if any.
    :returns: the records before the change, and the result (None for a no-op).
    :raises ApiError: if ``build`` raises it, or every attempt conflicts.
    :raises BackendError: if the proposal fails or its outcome is unknown.
    """
    accessors = [ANONYMOUS_ID]
    with suppress(ApiError):  # ``build`` reports an invalid id, with Consul's error text
        accessors.append(links.check_id(accessor, "token"))
    hashes = [secret_hash(secret)] if secret else []
    read = partial(acl_rows.read_with_tokens, accessors=accessors, hashes=hashes)
    with quotas.token_lock(actor, "ACL changes"):
        return _change(actor, read, build)


def _change(
    actor: str,
    read: Callable[[Connection], AclState],
    build: Callable[[AclState], Draft | None],
) -> tuple[AclState, AclResult | None]:
    origin = request_origin(actor)
    for attempt in range(ATTEMPTS):
        acl = services().access.reads.in_transaction(read, Freshness(fresh=True))
        recheck_permissions(request.environ)  # a concurrent change may have revoked access
        builtins = _missing_builtins(acl)
        for record in builtins:
            acl.add(record)
        draft = build(acl)
        if draft is None:
            return acl, None
        if any(isinstance(record, Token) for record in draft.puts):
            _require_cluster_acls()
        puts = [*builtins, *draft.puts]
        result = decode_acl(
            services().backend.propose(
                encode(AclChange(acl.last_index, puts, draft.deletes, draft.bootstraps, origin))
            )
        )
        if result.ok:
            return acl, result
        gevent.sleep(random.uniform(0, attempt * BACKOFF_SECONDS))  # noqa: S311 - backoff jitter
    raise ApiError(
        500, f"the ACL update conflicted with concurrent changes {ATTEMPTS} times; try again"
    )


def _require_cluster_acls() -> None:
    """Refuse to store a token while other nodes would give it to anyone, in a snapshot."""
    if services().permissions.is_off_in_cluster():
        raise ApiError(
            409,
            "this node's settings enable ACLs, but the cluster has them disabled, so a token's"
            " secret wouldn't be safe; run 'kvorum acl enable' first",
        )


def _missing_builtins(acl: AclState) -> list[Record]:
    """Return the built-in records that haven't been stored yet.

    They're written along with the first ACL change, and can then be updated but never deleted.
    """
    policies: list[Record] = [] if MANAGEMENT_ID in acl.policies else [management_policy()]
    return policies + ([] if ANONYMOUS_ID in acl.tokens else [anonymous_token()])
