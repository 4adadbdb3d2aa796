"""The leader's backup scheduler, and the backup metrics and status that every node reports."""

import logging
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import msgspec

from service.agent.feature_context import FeatureContext
from service.domain.commands import RecordBackup
from service.errors import StateUnreadable
from service.features.backup.schedule import encryption, job, ledger
from service.features.backup.schedule.job import Job, Outcome
from service.features.backup.schedule.ledger import BackupStatus
from service.ipc.report import BackupReport
from service.settings.backups import parse_interval

log = logging.getLogger(__name__)

POLL_SECONDS = 1.0
RETRY_SECONDS_MIN, RETRY_SECONDS_MAX = 10.0, 900.0
"""Bounds for the exponential backoff after a failed backup."""
CLOCK_SKEW_SECONDS_MAX = 60.0
"""Clock skew tolerance. If the last backup is dated further ahead, a new one is due."""


def register(context: FeatureContext) -> None:
    """Register the leader's backup task, its metrics, and its field in the node's status."""
    schedule = Schedule(context)
    context.add_leader_task(
        schedule.step, purpose="run a scheduled backup", interval_seconds=POLL_SECONDS
    )
    context.add_peer_route(encryption.ROUTE.path, schedule.key_holders.handle_peer)
    context.add_metrics(schedule.numbers)
    context.add_report(schedule.report)


class Schedule:
    """Scheduler that runs backups when they're due.

    :param run: runs one backup.
    :param wall: returns the Unix time in seconds.
    :param monotonic: returns the monotonic time in seconds.
    """

    def __init__(
        self,
        context: FeatureContext,
        run: Callable[[Job], Awaitable[Outcome]] = job.run,
        wall: Callable[[], float] = time.time,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        self.key_holders = encryption.KeyHolders(context)
        self._context = context
        self._run = run
        self._wall = wall
        self._monotonic = monotonic
        self._last_backup: tuple[int, str] | None = None
        self._first_seen_at = 0.0
        self._retry_at = monotonic()
        self._retry_seconds = RETRY_SECONDS_MIN

    async def step(self) -> None:
        """Run a backup if one is due, and record the outcome."""
        if not self._is_due():
            return
        context = self._context
        # A new leader may not have applied the latest backup status yet, and a deposed leader must
        # not run a backup.
        await context.server.barrier()
        if not self._is_due():
            return
        settings = context.settings
        at_ms = max(1, int(self._wall() * 1000))  # 0 is reserved for "never"
        destination = settings.backup_to
        include_secrets = settings.acl_secrets == "shown"
        backoff = min(self._retry_seconds, parse_interval(settings.backup_every))
        self._retry_seconds = min(2 * self._retry_seconds, RETRY_SECONDS_MAX)
        try:
            if refusal := await self.key_holders.refusal():
                outcome = Outcome(failure=refusal)
            else:
                outcome = await self._run(
                    Job(
                        str(settings.data_dir),
                        context.node.cluster_id,
                        destination,
                        settings.backup_keep,
                        include_secrets,
                        "" if settings.backup_key_file == Path() else str(settings.backup_key_file),
                        context.node.acl_mode().strictness,
                    )
                )
            _log_outcome(outcome, destination)
            await context.propose(RecordBackup(at_ms, destination, outcome.name, outcome.failure))
            if outcome.name:
                backoff = 0
                self._retry_seconds = RETRY_SECONDS_MIN
        finally:
            self._retry_at = self._monotonic() + backoff

    def numbers(self) -> dict[str, float]:
        """Return metrics for the backup age, interval, and failure count."""
        if (status := self._read_status()) is None:
            return {}
        return {
            "backup_age_seconds": self._age_seconds(status),
            "backup_interval_seconds": parse_interval(self._context.settings.backup_every),
            "backup_failures_total": status.failures,
        }

    def report(self) -> dict[str, Any]:
        """Return the ``backup`` field for the node status."""
        if (status := self._read_status()) is None:
            return {}
        last_path = status.name and f"{status.place.rstrip('/')}/{status.name}"
        return {
            "backup": msgspec.to_builtins(
                BackupReport(last_path, self._age_seconds(status), status.failure)
            )
        }

    def _read_status(self) -> BackupStatus | None:
        """Return the backup status, or None if backups are disabled or the state is unreadable."""
        try:
            return self._context.read(ledger.read) if self._context.settings.backup_to else None
        except (StateUnreadable, TimeoutError):
            return None

    def _is_due(self) -> bool:
        if self._monotonic() < self._retry_at or (status := self._read_status()) is None:
            return False
        settings = self._context.settings
        return (
            self._age_seconds(status) >= parse_interval(settings.backup_every)
            or status.place != settings.backup_to
            or status.at_ms / 1000 > self._wall() + CLOCK_SKEW_SECONDS_MAX
        )

    def _age_seconds(self, status: BackupStatus) -> float:
        """Return the seconds since the last good backup.

        The wall clock may be wrong, so the result is at least the monotonic time since this process
        first saw that backup's record.
        """
        if self._last_backup != (status.at_ms, status.name):
            self._last_backup = (status.at_ms, status.name)
            self._first_seen_at = self._monotonic()
        wall_clock_age = self._wall() - status.at_ms / 1000 if status.at_ms else 0
        return round(max(wall_clock_age, self._monotonic() - self._first_seen_at), 3)


def _log_outcome(outcome: Outcome, destination: str) -> None:
    detail = f" ({outcome.detail})" if outcome.detail else ""
    if outcome.name:
        log.info("stored and verified the backup %s in %s%s", outcome.name, destination, detail)
    if outcome.failure:
        log.error("backup failed: %s%s", outcome.failure, detail)
