"""The chaos report, a single HTML file that works offline and without JavaScript."""

import math
from collections import Counter
from pathlib import Path
from typing import NamedTuple

from tests.tools.chaos.record import Fault, Guarantee, Record
from tests.tools.chaos.report import document, story, timeline
from tests.tools.chaos.report.formatting import count

HERE = Path(__file__).resolve().parent
STRIP_MINUTES = 3
ALL_WELL = "No acknowledged write was lost and no guarantee was violated"


class Kind(NamedTuple):
    """The longest write pause, in seconds, for each fault of one type (0 if there was none).

    :ivar together: pauses for faults that overlapped with others, which may be the real cause.
    """

    name: str
    title: str
    alone: list[float]
    together: list[float]


def verdict(record: Record) -> str:
    """Summarize the result, claiming only what the run actually checked."""
    operations = count(sum(record.checked.values()), "checked operation")
    work = f"{count(len(record.faults), 'fault')} and {operations}"
    if broken := {violation.promise for violation in record.violations}:
        subject = "With an injected bug, kvorum" if record.planted else "kvorum"
        loss = (
            "an acknowledged write was lost or applied twice"
            if Guarantee.ONCE in broken
            else "lost writes can't be ruled out"
        )
        return f"{subject} violated {count(len(broken), 'guarantee')} in {work}; {loss}."
    if record.cut_short:
        subject = "The run with an injected bug" if record.planted else "The run"
        return (
            f"{subject} stopped early after {work} with no violations. The final checks didn't "
            "run, so lost writes can't be ruled out."
        )
    if record.planted:
        return f"The checks missed the injected bug: {work} showed no violations."
    if not record.checked.get(Guarantee.ONCE.name):
        return f"{work} showed no violation, but the run did not check for lost writes."
    return f"{ALL_WELL} in {work}."


def render(record: Record) -> str:
    """Return the report as HTML."""
    return document.render(
        HERE,
        record=record,
        verdict=verdict(record),
        is_well=verdict(record).startswith(ALL_WELL),
        promises=Guarantee,
        violations=sorted(record.violations, key=lambda violation: violation.at),
        strips=_strips(record),
        kinds=kinds(record),
        layout=timeline,
    )


def kinds(record: Record) -> list[Kind]:
    """Return the write pauses for each fault type, longest first."""
    episodes = Counter(fault.episode for fault in record.faults)
    found: dict[str, Kind] = {}
    for fault in record.faults:
        kind = found.setdefault(fault.kind, Kind(fault.kind, fault.title, [], []))
        pauses = kind.alone if episodes[fault.episode] == 1 else kind.together
        pauses.append(_longest_pause(record, fault))
    return sorted(found.values(), key=lambda kind: (-max(kind.alone, default=-1), kind.name))


def _longest_pause(record: Record, fault: Fault) -> float:
    until = fault.recovered or math.inf
    overlapping = (
        end - start for start, end in record.pauses if start < until and end > fault.began
    )
    return max(overlapping, default=0)


def _strips(record: Record) -> list[tuple[timeline.Strip, list[story.Minute]]]:
    minutes = story.minutes(record)
    strips = []
    for first in range(0, len(minutes), STRIP_MINUTES):
        own = minutes[first : first + STRIP_MINUTES]
        began = own[0].began
        ended = own[-1].ended
        # Use the same scale for the last strip, even if it's shorter.
        seconds = max(ended - began, STRIP_MINUTES * 60 if first else 0)
        strips.append((timeline.Strip(record, began, ended, seconds), own))
    return strips
