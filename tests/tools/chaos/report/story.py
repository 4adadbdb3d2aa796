"""The report's minute-by-minute event log."""

import math
from collections.abc import Iterator
from typing import NamedTuple

from tests.tools.chaos.record import Fault, Record
from tests.tools.chaos.report.formatting import clock, count, duration

MIN_LISTED_PAUSE_SECONDS = 0.5
"""Shorter write pauses are common on a busy machine, so they only appear in the table."""


class Event(NamedTuple):
    """An entry in the event log. ``style`` is its CSS class."""

    at: float
    style: str
    sentence: str
    detail: str = ""


class Minute(NamedTuple):
    """One minute of events. The last one may be up to 30 seconds longer."""

    began: int
    ended: float
    summary: str
    violations: int
    events: list[Event]


def minutes(record: Record) -> list[Minute]:
    """Group events by minute. Events after the clients stopped go into the last minute."""
    end = max([1, record.seconds, *(fault.began for fault in record.faults)])
    starts = range(0, max(1, int(end) - 30), 60)
    events = sorted(_events(record))
    story = []
    for began in starts:
        ended, limit = (end, math.inf) if began == starts[-1] else (began + 60, began + 60)
        own = [event for event in events if began <= event.at < limit]
        lasting = [
            Event(began, "quiet", f"Since {clock(fault.began)}: {_sentence(fault)}")
            for fault in record.faults
            if fault.began < began < (fault.ended or end)
        ]
        violations = sum(event.style == "bad" for event in own)
        story.append(
            Minute(began, ended, _summary(record, began, ended), violations, lasting + own)
        )
    return story


def _events(record: Record) -> Iterator[Event]:
    for fault in record.faults:
        yield Event(fault.began, "fault", _sentence(fault), _course(fault))
    known = set()
    for leader in record.leaders:
        if leader.term not in known:
            known.add(leader.term)
            yield Event(
                max(0, leader.began),
                "leads",
                f"{leader.node} becomes the leader in term {leader.term}.",
            )
    for began, ended in record.pauses:
        if ended - began >= MIN_LISTED_PAUSE_SECONDS:
            # A pause starts at the last write before the fault, so shift it to list the cause
            # first.
            text = f"Writes pause for {duration(ended - began)}."
            yield Event(began + MIN_LISTED_PAUSE_SECONDS, "quiet", text)
    yield from (Event(at, "quiet", f"{sentence}.") for at, sentence in record.steps)
    for violation in record.violations:
        yield Event(violation.at, "bad", f"Violation: {violation.sentence}")


def _sentence(fault: Fault) -> str:
    """Format a fault's description as a sentence, without capitalizing node names."""
    text = fault.sentence.removesuffix(".") + "."
    return text if text.startswith(tuple(fault.nodes)) else text[0].upper() + text[1:]


def _course(fault: Fault) -> str:
    if fault.ended is None:
        return "Still active when the run ended."
    if fault.recovered is None:
        return f"Cleared at {clock(fault.ended)}. The run ended before all nodes were ready."
    return f"Cleared at {clock(fault.ended)}, and all nodes were ready at {clock(fault.recovered)}."


def _summary(record: Record, began: float, ended: float) -> str:
    seconds = [second for second in record.traffic if began <= second.at < ended]
    answered = sum(second.reads + second.writes for second in seconds)
    failed = sum(sum(second.failed.values()) for second in seconds)
    unknown = sum(sum(second.unknown.values()) for second in seconds)
    return f"{count(answered, 'request')} completed, {failed:,} failed, {unknown:,} unknown."
