"""The sentences that the log and the state contain about rollouts.

The first part is for the history, at every feature level. The second part stands in for a
``Failure``, a ``Wait`` or a ``Cause`` below level 6. A kind that can't occur below this level needs
no sentence here; ``service/features/rollouts/wording.py`` words it.
"""

from collections.abc import Iterator, Sequence

from service.domain.quoting import quote_start
from service.domain.rollouts import (
    Cause,
    CauseKind,
    Failure,
    FailureKind,
    GateStatus,
    GroupState,
    Names,
    Remarks,
    RevertObstacle,
    Wait,
    WaitKind,
)
from service.domain.stored_texts.changes import REPAIR, shown

# --- the history

LEADER = "the leader"
INSTANCES_FAILED = "too many instances have failed"
GATE_FAILED = "a gate has failed"


def began(id_: int, steps: Sequence[str], *, is_repair: bool = False) -> str:
    """Describe the start of a rollout."""
    return f"{_marked(id_, is_repair)} began, with the steps {', '.join(steps)}"


def drill_began(id_: int) -> str:
    """Describe the start of a drill."""
    return f"rollout {id_} began, as a drill on one instance"


def promoted(id_: int) -> str:
    """Describe a promotion before the write."""
    return f"rollout {id_} was promoted"


def wrote(id_: int, *, is_repair: bool = False) -> str:
    """Describe the write of a rollout's keys."""
    return f"{_marked(id_, is_repair)} wrote its keys"


def reverted(id_: int, change: int) -> str:
    """Describe a withdrawal after the write."""
    return f"rollout {id_} was withdrawn, and reverted change {change}"


def ended(id_: int, state: str, why: str | Cause = "") -> str:
    """Describe any other end. Of a cause, only the code is stored; the rollout has the rest."""
    if isinstance(why, Cause):
        why = "" if why.kind is CauseKind.CONFIRMED else why.kind.value
    outcome = "was withdrawn" if state == "withdrawn" else f"is {state}"
    return f"rollout {id_} {outcome}: {why}" if why else f"rollout {id_} {outcome}"


def _marked(id_: int, is_repair: bool) -> str:
    return f"rollout {id_} {REPAIR}" if is_repair else f"rollout {id_}"


# --- below level 6

_FAILURES = {
    FailureKind.REJECTED: "rejected the change: {detail}",
    FailureKind.NOT_STARTED: "could not start: {detail}",
    FailureKind.UNHEALTHY: "turned unhealthy after {seconds} s: {detail}",
    FailureKind.CRASHED: "crashed: {detail}",
    FailureKind.SILENT: "fell silent, so it may have crashed",
    FailureKind.UNKNOWN: "{detail}",
}
_WAITS = {
    WaitKind.REPORT: "{instances} to report",
    WaitKind.APPLY: "{instances} to apply the change",
    WaitKind.BAKE: "{instances} to be healthy after the bake time",
    WaitKind.RESTART: "{instances} to restart",
    WaitKind.OTHER_TRIAL: "{instances} to finish another trial",
    WaitKind.RECOVERY: "{instances} to recover; it {failure}",
    WaitKind.ANY_INSTANCE: "an instance that can try the change",
    WaitKind.FREE_INSTANCE: "an instance of {group} that is healthy, and in no other trial",
    WaitKind.REPLACEMENT: "another instance of {group}, because the first one has left",
    WaitKind.LASTING_INSTANCE: "an instance of {group} to stay; {count} left with the change",
    WaitKind.GATE: "{gate}",
    WaitKind.CONFIRM_TIME: "the end of the confirm time",
    WaitKind.HEALTH: "{instances} to be healthy with the change",
    WaitKind.MORE_INSTANCES: (
        "more instances; most have left, and {count} of {baseline} are healthy"
    ),
}
_CAUSES = {
    CauseKind.NO_TRIAL: "",
    CauseKind.PROMOTED: "it was promoted by hand",
    CauseKind.OVERDUE: "it has waited in vain for {wait}",
    CauseKind.KEY_CHANGED: "someone changed {key}",
    CauseKind.SUPERSEDED: "someone applied the old values again, in change {change}",
    CauseKind.RESTORED: "a restore has replaced the keys",
    CauseKind.VALUES_NOT_KEPT: "the history no longer keeps old values of {key}",
    CauseKind.PERMISSION_LOST: "its token may no longer write the keys",
    CauseKind.SCHEMA_REFUSED: "the schema now refuses the result: {detail}",
    CauseKind.SCHEMA_TOO_COSTLY: (
        "the result can't be checked, because the value or the schema is too complex"
    ),
    CauseKind.TOO_MANY_PROCESSES: "all rollouts together can follow at most {count} processes",
}
_SKIPPED = {
    GroupState.EMPTY: "no instance was running",
    GroupState.UNHEALTHY: "no instance was healthy",
    GroupState.SHORT_LIVED: "its instances ended too soon",
    GroupState.LATE: "it appeared after the last step",
}
_OBSTACLES = {
    RevertObstacle.LOCKED: "a key is locked",
    RevertObstacle.VALUES_NOT_KEPT: "the old values are no longer kept",
}


def failed(failure: Failure | None) -> str:
    """Say how an instance has failed, in a sentence without its subject; empty for None."""
    if failure is None:
        return ""
    text = _FAILURES[failure.kind].format(detail=failure.detail, seconds=failure.seconds)
    is_bare_crash = failure.kind is FailureKind.CRASHED and not failure.detail
    if is_bare_crash or failure.kind in (FailureKind.REJECTED, FailureKind.UNHEALTHY):
        text = text.removesuffix(": ")
    return _signed(text, failure.accessor)


def waiting(wait: str | Wait) -> str:
    """Return the text that follows "waiting for". A stored sentence stays as it is."""
    if isinstance(wait, str):
        return wait
    text = _WAITS[wait.kind].format(
        instances=_listed(wait.instances),
        failure=failed(wait.failure),
        group=wait.group,
        gate=_gate(wait.gate) if wait.gate else "",
        count=wait.count,
        baseline=wait.baseline,
    )
    return f"{text}; {wait.failing} {failed(wait.failure)}" if wait.failing else text


def reason(cause: str | Cause) -> str:
    """Say why a rollout has ended, with all remarks. A stored sentence stays as it is."""
    if isinstance(cause, str):
        return cause
    text = "; ".join(filter(None, (*_causes(cause), *_remarks(cause.remarks))))
    return not_reverted(text, cause.not_reverted) if cause.not_reverted else text


def not_reverted(text: str, obstacle: RevertObstacle) -> str:
    """Add to the reason for a withdrawal why the keys stay."""
    return f"{text}, but the change could not be reverted: {_OBSTACLES[obstacle]}"


def _causes(cause: Cause) -> Iterator[str]:
    match cause.kind:
        case CauseKind.CONFIRMED:
            yield from (f"it passed {_gate(gate)}" for gate in cause.gates)
        case CauseKind.GATE_FAILED:
            yield from (f"the gate {gate.name} failed: {_output(gate)}" for gate in cause.gates)
        case CauseKind.INSTANCE_FAILED:
            when = " after the keys were written" if cause.is_written else ""
            if cause.is_written or cause.count > 1:
                yield f"{cause.count} of {cause.total} instances failed{when}"
            yield f"{cause.instance} {failed(cause.failure)}"
        case CauseKind.REQUESTED:
            request = f"{_signed(cause.author or 'someone', cause.accessor)} asked for it"
            yield f"{request}: {cause.detail}" if cause.detail else request
        case _:
            yield _CAUSES[cause.kind].format(
                wait=waiting(cause.wait or ""),
                key="one of its keys" if cause.key is None else shown(cause.key),
                change=cause.change,
                detail=cause.detail,
                count=cause.count,
            )


def _remarks(remarks: Remarks) -> Iterator[str]:
    for group in remarks.skipped:
        if why := _SKIPPED.get(group.state):
            yield f"the trial skipped the group {group.name}, because {why}"
    if remarks.excused.first:
        yield f"the older failures of {_listed(remarks.excused)} were not counted"
    if remarks.untried:
        yield f"the change reached {_counted(remarks.untried, 'more client')} without a trial"
    if remarks.unread.first:
        # These quotes depend on the version of Unicode. Only the leader makes this remark, and
        # words it before it proposes the end, so all nodes store the same bytes.
        quoted = Names(tuple(map(quote_start, remarks.unread.first)), remarks.unread.more)
        yield f"no running program reads {_listed(quoted)}"
    if remarks.deadlines:
        yield f"it removed {_counted(remarks.deadlines, 'deadline')}"
    yield from (f"it withdrew rollout {id_}" for id_ in remarks.withdrew)


def _gate(gate: GateStatus) -> str:
    if gate.output is not None:
        return f"the gate {gate.name}, which says {_output(gate)}"
    state = "has not judged yet" if gate.is_running else "is not running"
    return f"the gate {gate.name}, which {state}"


def _output(gate: GateStatus) -> str:
    return _signed(f'"{gate.output}"', gate.accessor)


def _signed(text: str, accessor: str) -> str:
    return f"{text} (token {accessor})" if accessor else text


def _listed(names: Names) -> str:
    text = ", ".join(names.first)
    return f"{text} and {names.more} more" if names.more else text


def _counted(count: int, noun: str) -> str:
    return f"1 {noun}" if count == 1 else f"{count} {noun}s"
