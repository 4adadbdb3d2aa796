"""Terminal progress bar showing a rollout's remaining time."""

import math
import sys
import time
from datetime import timedelta
from typing import TYPE_CHECKING

from kvorum import Rollout
from kvorum.durations import parse_duration

if TYPE_CHECKING:
    from rich.progress import Progress


class RolloutBar:
    """A progress bar on the last line of stderr. Call :meth:`hide` before printing."""

    def __init__(self) -> None:
        self._progress: Progress | None = None

    def show(self, rollout: Rollout) -> None:
        """Draw or update the bar. Drills don't get one, since their duration is unpredictable."""
        if rollout.drill or not sys.stderr.isatty():
            return
        remaining, total = _planned_seconds(rollout, time.time_ns() / 1e9)
        text = (
            f"at least {timedelta(seconds=math.ceil(remaining))} left"
            if remaining
            else "still waiting"
        )
        bar = self._progress = self._progress or _new_bar()
        bar.update(bar.task_ids[0], description=text, total=total, completed=total - remaining)
        bar.start()
        bar.refresh()

    def hide(self) -> None:
        """Remove the bar from the terminal."""
        if self._progress:
            self._progress.stop()
            self._progress = None


def _planned_seconds(rollout: Rollout, now: float) -> tuple[float, float]:
    """Return an active rollout's remaining and total duration in seconds.

    Both are lower bounds, since they exclude time spent waiting for instances and gates.
    """
    bake = parse_duration(rollout.bake) or 0
    confirm = parse_duration(rollout.confirm) or bake
    stage_seconds = [bake] * len(rollout.steps) + [confirm]
    # A rollout gets an index at promotion, which starts the last stage (confirmation).
    current_stage = -1 if rollout.index else min(max(rollout.step, 1), len(rollout.steps)) - 1
    elapsed = max(0, now - rollout.step_started.timestamp()) if rollout.step_started else 0
    if rollout.stage == "batches":  # the last step has finished baking
        elapsed = bake
    return sum(stage_seconds[current_stage:]) - min(elapsed, stage_seconds[current_stage]), sum(
        stage_seconds
    )


def _new_bar() -> "Progress":
    from rich.console import Console  # noqa: PLC0415 - slow to import, and only needed on a terminal
    from rich.progress import BarColumn, Progress  # noqa: PLC0415 - as above

    bar = Progress(
        BarColumn(complete_style="cyan", finished_style="cyan"),
        "{task.description}",
        console=Console(stderr=True),
        transient=True,
        auto_refresh=False,
    )
    bar.add_task("")
    return bar
