"""Changes the ACL. The worker checks whether a change is valid for the current ACL, and then
proposes the change. If another request has changed the ACL in the meantime, the proposed change has
no effect. The worker then checks and proposes the change again.
"""

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from service.api.acl.recheck import check_again
from service.api.http.errors import RequestRefused
from service.api.http.params import origin
from service.api.reads.queries import Kind, Query, StateReads
from service.domain.acl.records import (
    ANONYMOUS_ID,
    MANAGEMENT_ID,
    Record,
    anonymous_token,
    management_policy,
)
from service.domain.commands import AclChange, encode
from service.domain.results import AclResult, decode_acl
from service.ipc.client import AgentClient
from service.store.rows.acl import Everything

ATTEMPTS = 10


class Draft(NamedTuple):
    """A change of the ACL.

    :ivar deletes: the ids of the records to delete, from :func:`service.domain.acl.records.row_id`.
    :ivar bootstraps: see :class:`service.domain.commands.AclChange`.
    """

    puts: list[Record] = []  # noqa: RUF012 - the default list is never changed
    deletes: list[str] = []  # noqa: RUF012 - the default list is never changed
    bootstraps: bool = False


class Changes:
    """Makes the ACL changes that the clients of a worker request."""

    def __init__(self, backend: AgentClient, reads: StateReads) -> None:
        self._backend = backend
        self._reads = reads

    def execute(
        self, environ: Mapping[str, Any], actor: str, judge: Callable[[Everything], Draft | None]
    ) -> tuple[Everything, AclResult | None]:
        """Make a change.

        :param judge: a function that takes the current ACL and returns the change, or None if there
            is nothing to change. To refuse the request, the function raises an exception.
        :returns: the ACL before the change, and the result of the change. The result is None if
            ``judge`` returned None.
        :raises RequestRefused: when ``judge`` refuses the request, or when other requests changed
            the ACL during every attempt.
        :raises BackendError: when the change could not be made, or its outcome is unknown.
        """
        who = origin(environ, actor)
        for _ in range(ATTEMPTS):
            found: Everything = self._reads.read(Query(Kind.ACL), fresh=True).found
            check_again(environ)  # the other request may have removed the permission
            builtin = _missing(found)
            for record in builtin:
                found.add(record)
            draft = judge(found)
            if draft is None:
                return found, None
            puts = [*builtin, *draft.puts]
            result = decode_acl(
                self._backend.propose(
                    encode(AclChange(found.last_index, puts, draft.deletes, draft.bootstraps, who))
                )
            )
            if result.ok:
                return found, result
        raise RequestRefused(
            500, f"the ACL was changed by others {ATTEMPTS} times during this request; try again"
        )


def _missing(found: Everything) -> list[Record]:
    """Return the builtin records that are not stored yet. The first change of the ACL also stores
    these records. Afterwards, clients can change builtin records, but can't delete them.
    """
    policies: list[Record] = [] if MANAGEMENT_ID in found.policies else [management_policy()]
    return policies + ([] if ANONYMOUS_ID in found.tokens else [anonymous_token()])
