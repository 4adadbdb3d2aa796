"""The sentences that sum up a list of instances."""

from collections import Counter

from service.features.clients import suspects
from service.features.clients.states import BEHIND, FETCHED, LOST, REJECTED, UNHEALTHY, UNREGISTERED


def headline(current: int, reporting: int, revision: int | None) -> str:
    """Create a sentence such as "38 of 40 use revision 812".

    :param revision: None if the instances have different newest revisions.
    """
    if not reporting:
        return "No instance reports on these keys"
    used = "their newest revision" if revision is None else f"revision {revision}"
    return f"{current} of {reporting} use {used}"


def summary(start: str, states: Counter[str], reasons: Counter[str], unreachable: list[str]) -> str:
    """Continue the headline ``start`` with the exceptions, such as "2 rejected it: x is missing".

    :param states: the number of instances in each state.
    :param reasons: the number of instances that have rejected a revision for each reason.
    :param unreachable: the names of the nodes that could not be asked.
    """
    parts = [start]
    if states[REJECTED]:
        why = "".join(f": {reason}" for reason, _ in reasons.most_common(1))
        more = " (and other reasons)" if len(reasons) > 1 else ""
        parts.append(f"{states[REJECTED]} rejected it{why}{more}")
    for state, singular, plural in (
        (UNHEALTHY, "is unhealthy", "are unhealthy"),
        (BEHIND, "is behind", "are behind"),
        (LOST, "is lost", "are lost"),
        (UNREGISTERED, "is unregistered", "are unregistered"),
        (FETCHED, "client fetches without reporting", "clients fetch without reporting"),
    ):
        if count := states[state]:
            parts.append(f"{count} {singular if count == 1 else plural}")
    if unreachable:
        parts.append(f"{', '.join(unreachable)} could not be asked, so clients may be missing")
    return "; ".join(parts)


def incident(cause: str, count: int, delay_ms: int) -> str:
    """Explain the cause of an incident.

    :param count: the number of suspects.
    :param delay_ms: the time from the last change to the failure; 0 if it is not known.
    """
    began = "before any change of the initial keys"
    if delay_ms >= suspects.DELAY_MS_MAX:
        began = f"{_duration(delay_ms)} after the preceding change"
    elif not delay_ms:
        began = "without a recent change"
    return {
        suspects.CHANGE: "The failure began after this change."
        if count == 1
        else f"The failure began after these {count} changes. Each of them may be the cause.",
        suspects.ROLLOUT: "The failure began in the trial of a rollout, which has written no keys.",
        suspects.HIDDEN: "The cause is not shown, because failing instances also use keys that"
        " the token may not read.",
        suspects.UNKNOWN: "The history does not show at which change the failure began.",
        suspects.UNDONE: "The change at which the failure began is already undone.",
        suspects.START: f"The failure began {began}, when the instances started."
        " Check their release, and the settings that they read only at the start.",
        suspects.NONE: f"The failure began {began}, so no change is a suspect.",
    }[cause]


def _duration(milliseconds: int) -> str:
    minutes = milliseconds // 60_000
    if minutes < 120:
        return f"{minutes} minutes"
    hours = minutes // 60
    return f"{hours} hours" if hours < 48 else f"{hours // 24} days"
