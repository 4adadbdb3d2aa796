"""Read consistency modes.

* ``default``: the result includes every write acknowledged before the request.
* ``consistent``: the same guarantee, but confirmed by a quorum even if leases are turned on.
* ``stale``: read the local state. If the node hasn't heard from the leader within ``?max_stale``,
  use ``default`` instead.
* ``available``: try ``default``, and fall back to the local state if the leader is unreachable. The
  fallback fails if the node hasn't heard from the leader within ``?max_stale``.
"""

import time
from collections.abc import Callable
from typing import NamedTuple, TypeVar

from service.api.http.params import Params
from service.api.http.types import Headers
from service.errors import BackendError, RequestRejected
from service.ipc.client import REQUEST_SECONDS_MAX, AgentClient

AVAILABLE_SECONDS = 1.0
"""How long an ``available`` read waits for the leader, which is roughly one election timeout."""

SILENCE_MILLISECONDS = 1_000
"""How long the leader can be silent before blocking queries report their results as stale."""

NEVER_MILLISECONDS = 9_223_372_036_854
"""The last contact value for a node that has never had a leader.

This is what Go's ``time.Since`` returns for the zero time.
"""

Value = TypeVar("Value")


class Freshness(NamedTuple):
    """A read's consistency requirements.

    :ivar fresh: use a read barrier, in which the leader confirms that the local state is up to
        date. If False, the result may be stale.
    :ivar consistent: require a quorum to confirm the barrier, even if the leader holds a lease.
    :ivar seconds: the barrier timeout.
    """

    fresh: bool
    consistent: bool = False
    seconds: float = REQUEST_SECONDS_MAX


class Contact(NamedTuple):
    """The values of the ``X-Consul-Knownleader`` and ``X-Consul-Lastcontact`` headers."""

    known: str
    milliseconds: int


LEADER_CONFIRMED = Contact("true", 0)


def contact(backend: AgentClient) -> Contact:
    """Return whether there's a known leader and how long it's been silent, without any I/O."""
    state = backend.node_state
    known_leader = "true" if state.leader_known else "false"
    return Contact(known_leader, 0 if state.leading else _age_ms(state.contact))


def _age_ms(contact_at: float) -> int:
    if not contact_at:
        return NEVER_MILLISECONDS
    return max(0, int((time.clock_gettime(time.CLOCK_BOOTTIME) - contact_at) * 1000))


def has_lost_contact(backend: AgentClient, params: Params) -> bool:
    """Return whether the leader is unknown or has been silent for too long.

    The threshold is :data:`SILENCE_MILLISECONDS` or ``?max_stale``, whichever is lower.
    """
    known_leader, milliseconds = contact(backend)
    return (
        known_leader == "false"
        or milliseconds > SILENCE_MILLISECONDS
        or _is_too_old(backend, params)
    )


def evaluate(
    backend: AgentClient, params: Params, read: Callable[[Freshness], Value]
) -> tuple[Value, bool]:
    """Call ``read`` with the request's consistency mode.

    :returns: the result, and whether it may be stale.
    :raises BackendError: if a required read barrier fails.
    """
    if params.available:
        return read_with_stale_fallback(backend, params, read)
    local = params.stale and not _is_too_old(backend, params)
    return read(Freshness(not local, params.consistent)), local


def consistency_headers(local: bool) -> Headers:
    """Return ``X-Kvorum-Consistency``, for modes that allow both stale and confirmed results."""
    return [("X-Kvorum-Consistency", "stale" if local else "leader")]


def read_with_stale_fallback(
    backend: AgentClient, params: Params, read: Callable[[Freshness], Value]
) -> tuple[Value, bool]:
    """Try a linearizable read, falling back to the local state if it's within ``?max_stale``.

    :returns: the result, and whether the fallback was used.
    """
    failure: BackendError = RequestRejected("No cluster leader")
    if backend.node_state.leader_known:
        try:
            return read(Freshness(fresh=True, seconds=AVAILABLE_SECONDS)), False
        except BackendError as error:
            failure = error
    if _is_too_old(backend, params):
        raise failure
    return read(Freshness(fresh=False)), True


def _is_too_old(backend: AgentClient, params: Params) -> bool:
    # The leader isn't exempt, since its disk or its agent process can hang too.
    return 0 < params.max_stale_ms < _age_ms(backend.node_state.contact)
