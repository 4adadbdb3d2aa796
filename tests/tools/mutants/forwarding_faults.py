"""Bugs that resend a write that could still commit, for :mod:`tests.tools.mutants.core`."""

from collections.abc import Sequence
from dataclasses import replace

from raft.core import leader
from raft.core.messages import CancelRequest, ProposeRequest
from raft.core.model import Entry
from raft.core.state import State
from raft.runtime.tracing import Tracer

_scan = Tracer.scan
_on_propose = leader.on_propose
_on_cancel = leader.on_cancel


def resend_in_a_new_term(tracer: Tracer, entries: Sequence[Entry]) -> dict[int, Entry | None]:
    """Consider a batch lost once there's a later term, even if that term has committed nothing."""
    settled = _scan(tracer, entries)
    for context, trace in tuple(tracer._traces.items()):  # mutants use private state
        if trace.term < tracer._node.term:  # mutants use private state
            tracer.end(context)
            settled[context] = None
    return settled


def overlook_snapshots(tracer: Tracer, entries: Sequence[Entry]) -> dict[int, Entry | None]:
    """Assume that a batch wasn't among the entries that a snapshot replaced."""
    for trace in tracer._traces.values():  # mutants use private state
        trace.checked = max(trace.checked, entries[0].index - 1)
    return _scan(tracer, entries)


def append_in_any_term(state: State, message: ProposeRequest) -> None:
    """Append a batch that was forwarded in an earlier term."""
    _on_propose(state, replace(message, term=state.term))


def forget_cancellations(state: State, message: CancelRequest) -> None:
    """Agree to cancel a batch, but append it anyway if it arrives later."""
    _on_cancel(state, message)
    state.canceled.clear()
