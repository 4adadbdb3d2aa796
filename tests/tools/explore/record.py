"""The record of explored states, summed over many runs.

:mod:`tests.tools.records.files` says when a new record begins. Only the table of fingerprints shows
which states are new, so a record can't be continued without its table.
"""

import time
from collections import Counter
from pathlib import Path
from typing import TYPE_CHECKING, Any

from tests.tools.records import files as records
from tests.tools.records.files import RecordFile, RecordRefused

if TYPE_CHECKING:
    from tests.tools.explore.legs import Report

KIND = "states"


def explorer_digest() -> str:
    """The digest of the explorer: what a state is, and which rules hold in it."""
    return records.digest(Path(__file__).parent.glob("*.py"))


class Recorder:
    """Adds what a run does to the record of the present core.

    :param file: held by this run.
    :param known: how many states the table has.
    :raises RecordRefused: when the table is not the one that was recorded.
    """

    def __init__(self, file: RecordFile, known: int) -> None:
        self._file = file
        self.core = records.core_digest()
        fresh: dict[str, Any] = {"breadth": {}, "moves": {}, "violations": []}
        fresh |= dict.fromkeys(("states", "looked_at", "depth", "wall_s", "cpu_s"), 0)
        self.part = records.part_of(file.of(self.core), {"explorer": explorer_digest()}, fresh)
        if known < self.part["states"]:
            raise RecordRefused(
                f"the table has {known:,} states, the record {self.part['states']:,}: give the"
                " table that was recorded"
            )
        self._counted = time.monotonic()

    def add(self, report: "Report", states: int) -> None:
        """Add a finished leg. ``states`` is the size of the table after it."""
        part, outcome, now = self.part, report.outcome, time.monotonic()
        part["states"] = states
        part["looked_at"] += outcome.states
        part["depth"] = max(part["depth"], outcome.depth)
        if not report.leg.seed:
            part["breadth"][report.leg.part] = max(
                part["breadth"].get(report.leg.part, 0), outcome.depth
            )
        part["moves"] = dict(Counter(part["moves"]) + report.tried)
        part["wall_s"] = round(part["wall_s"] + now - self._counted, 2)
        part["cpu_s"] = round(part["cpu_s"] + report.cpu_s, 2)
        self._counted = now
        self._file.save()

    def found(self, rule: str, replay: str) -> None:
        """A rule was broken."""
        self.part["violations"].append({"rule": rule, "replay": replay})
        self._file.save()
