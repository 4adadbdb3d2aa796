"""The sentences that sum up a list of instances."""

from collections import Counter

from service.features.clients.states import BEHIND, FETCHED, LOST, REJECTED, UNHEALTHY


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
        (FETCHED, "client fetches without reporting", "clients fetch without reporting"),
    ):
        if count := states[state]:
            parts.append(f"{count} {singular if count == 1 else plural}")
    if unreachable:
        parts.append(f"{', '.join(unreachable)} could not be asked, so clients may be missing")
    return "; ".join(parts)
