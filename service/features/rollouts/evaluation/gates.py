"""Combines the results of *gates*, the external checks that a rollout must pass.

Several processes can run the same gate. A failure from any of them aborts the rollout, and
otherwise one pass is enough. See docs/guides/rollouts.md#check-your-metrics-with-a-gate.
"""

from collections.abc import Iterable

from service.domain.rollouts import Cause, CauseKind, GateStatus, Wait, WaitKind
from service.features.instances.model import GateVerdict
from service.features.instances.states import LatestReport
from service.features.rollouts.evaluation.instance import FRESH_SECONDS


class Gate:
    """One gate's current results for one rollout.

    :param prefix: the rollout's prefix. A gate process only counts if its own prefix covers this
        one, which proves that its token has write permission on the rollout's keys.
    :param reports: the latest report from every gate process.
    :param rollout: the rollout ID, or 0 if it hasn't started.
    :param is_control: use a drill's control runs, which check the canary after the change is
        removed.
    :ivar failure: the failing result, if any.
    """

    def __init__(
        self,
        name: str,
        prefix: bytes,
        reports: Iterable[LatestReport],
        rollout: int = 0,
        *,
        is_control: bool = False,
    ) -> None:
        self.name = name
        self.failure: GateStatus | None = None
        self.is_running = False
        self._verdicts: list[tuple[GateVerdict, LatestReport]] = []
        key_prefix = prefix.decode(errors="replace")
        for latest in reports:
            report = latest.process.report
            if report.name != name or not key_prefix.startswith(report.prefixes):
                continue
            is_running = latest.is_running(FRESH_SECONDS)
            self.is_running |= is_running
            for verdict in report.verdicts:
                if int(verdict.rollout) != rollout or verdict.control != is_control:
                    continue
                if verdict.failed:
                    self.failure = GateStatus(
                        name, is_running, verdict.output, latest.process.accessor
                    )
                elif is_running:
                    self._verdicts.append((verdict, latest))

    def has_passed_within(self, seconds: float) -> bool:
        """Return whether any process's latest run passed and started within ``seconds``."""
        return any(
            verdict.passed is not None and verdict.passed + latest.age_seconds <= seconds
            for verdict, latest in self._verdicts
        )

    @property
    def status(self) -> GateStatus:
        """Whether the gate is running, and its last line of output."""
        if not self._verdicts:
            return GateStatus(self.name, self.is_running)
        verdict, latest = self._verdicts[0]
        return GateStatus(self.name, self.is_running, verdict.output, latest.process.accessor)


def gate_failure(gates: Iterable[Gate]) -> Cause | None:
    """Return a cause that lists the failed gates, or None if none failed."""
    failed = tuple(gate.failure for gate in gates if gate.failure)
    return Cause(CauseKind.GATE_FAILED, gates=failed) if failed else None


def first_pending(gates: Iterable[Gate], seconds: float) -> Wait | None:
    """Return a wait for the first gate without a passing run in the last ``seconds``, if any."""
    pending = (gate for gate in gates if not gate.has_passed_within(seconds))
    return next((Wait(WaitKind.GATE, gate=gate.status) for gate in pending), None)
