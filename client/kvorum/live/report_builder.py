"""Builds a watcher's status reports from its process's role, settings, and health."""

import time
from typing import Any

from kvorum.live.errors import Invalid
from kvorum.live.identity import command_checksum
from kvorum.live.lifecycle import hosts, process
from kvorum.live.report_fields import Rejection, Report
from kvorum.live.reports import shortened
from kvorum.live.run import Context, Run
from kvorum.live.state import Rejected
from kvorum.live.switch import SettingsSwitcher

_STARTUP_SECONDS = 60.0
"""For this long, plus the start period, an unregistered process may be a server that's starting."""


class ReportBuilder:
    """The contents of the reports that :class:`~kvorum.live.reports.Reporter` sends.

    :param identity: the fields that never change.
    :ivar first_revision: the revision that the process started with.
    """

    def __init__(self, context: Context, identity: Report) -> None:
        self._identity = identity
        self.first_revision = 0
        self._context = context
        self._command_checksum = command_checksum()
        self._created_at = time.monotonic()

    def describe_failed_start(self, rejected: Rejected) -> Report:
        """Return the report of a process that refuses to start with these keys."""
        return {**self._describe_process(), "Index": 0, "Rejected": _rejection(rejected)}

    def describe(self, run: Run, switch: SettingsSwitcher[Any], *, has_crashed: bool) -> Report:
        """Return the report of a process that has settings."""
        report = self._describe_process()
        # Read the status before the health, so that a check that passed with old settings isn't
        # credited to new ones. If a callback hung or crashed, the status was never updated, but the
        # application already has the new values.
        is_unfinished = has_crashed or run.health.is_stuck
        status = switch.pending_status if is_unfinished else switch.status
        if check := run.health.describe(is_watched=run.rollout_tracker.is_watched):
            report["Check"] = check
        if status.candidate is not None:
            problem = switch.problem_with(status.candidate)
            rule = reported_rule(problem) if problem else None
            report["Trial"] = {"Rollout": status.rollout, "Rejected": rule}
        report |= {
            "Cluster": status.stored.snapshot.cluster,
            "Index": status.stored.snapshot.revision,
            "Source": status.stored.source,
            "Rejected": _rejection(status.rejected) if status.rejected else None,
            "Unknown": status.unknown,
        }
        applied = switch.status.stored.snapshot.revision
        failure = run.onsets.describe(report, self.first_revision, applied, has_crashed=has_crashed)
        if failure is not None:
            report["Failure"] = failure
        if self._context.application.turn_seconds is not None:
            report |= _describe_turn(run)
        self._context.application.amend(report)
        return report

    def _describe_process(self) -> Report:
        role = process.current.role
        start_period = self._context.timings.start_period_seconds
        report = self._identity | {"Worker": role.is_worker, "StartPeriod": start_period}
        if not self._context.application.requires_registration:
            return report
        if not role.is_registered:
            report |= {"Rollouts": False, "Unregistered": True}
        if hosts.needs_middleware():
            report["NeedsMiddleware"] = True
        is_starting = time.monotonic() < self._created_at + _STARTUP_SECONDS + start_period
        # The command line says nothing about what a forked child or an interactive shell is doing.
        is_comparable = process.current.forked_at is None and not process.is_interactive()
        if is_comparable and (role.is_registered or is_starting):
            report["Command"] = self._command_checksum
        return report


def _describe_turn(run: Run) -> Report:
    request = run.turns.request  # read this first, since it's cleared once the restart has begun
    fields: Report = {"Turn": request.turn if request else "idle"}
    if request and request.goes_first:
        fields["GoesFirst"] = True
    # Any start takes up a turn, including a replacement's and one that didn't wait.
    if run.health.is_starting:
        fields["Turn"] = "restarting"
    return fields


def _rejection(rejected: Rejected) -> Rejection:
    return reported_rule(rejected.problem) | {"Index": rejected.snapshot.revision}


def reported_rule(problem: Invalid) -> Rejection:
    """Convert a validation error to its status report format."""
    return {"Key": shortened(problem.key), "Rule": shortened(problem.rule)}
