"""Error rates, tested with a real worker, state machine, and rollout driver."""

from dataclasses import dataclass
from typing import Any

import pytest

from service.domain.rollouts import (
    REQUESTS_MAX,
    PromoteRollout,
    RequestCounts,
    UpdateRollout,
)
from service.features.rollouts import rows
from tests.support.acl_admin import AclAdmin
from tests.support.api_worker import Worker
from tests.support.simulated_fleet import BAKE_SECONDS, Fleet, Process


@dataclass
class Traffic:
    """How many requests each process serves between two reports, and how many of them fail."""

    total: int = 10
    canary_failed: int = 0
    baseline_failed: int = 0


class BusyFleet(Fleet):
    """Four instances under traffic. The first canary is ``a``."""

    def __init__(self, worker: Worker) -> None:
        super().__init__(worker)
        self.traffic = Traffic()
        self.start("a", "b", "c", "d")

    def send_report(self, process: Process) -> Any:
        """Serve some requests, then report."""
        traffic = self.traffic
        failed = traffic.canary_failed if process.trial else traffic.baseline_failed
        serve(process, traffic.total, failed)
        return super().send_report(process)


def serve(process: Process, total: int, failed: int) -> None:
    """Increase the counters that a process will report next."""
    counters = process.fields.setdefault("Requests", {"Total": 0, "Failed": 0})
    counters["Total"] += total
    counters["Failed"] += failed


def outcome(fleet: Fleet, id_: str) -> tuple[str, str]:
    """Wait for a rollout to finish, and return its state and its error rate status."""
    found = fleet.until(id_)
    return found["State"], found["ErrorRates"]["Status"]


@pytest.fixture
def busy(worker: Worker) -> BusyFleet:
    """A fleet whose requests all succeed until the test changes ``traffic``."""
    return BusyFleet(worker)


@pytest.mark.parametrize("is_repair", [False, True])
def test_failing_requests_abort_at_the_first_canary(busy: BusyFleet, is_repair: bool) -> None:
    """The outcome has the counts both as a sentence and as fields."""
    busy.traffic.canary_failed = 6
    found = busy.until(busy.begin("1", "50%", Repair=is_repair))
    assert (found["State"], busy.canaries(), busy.value()) == ("withdrawn", {"a"}, b"20")
    assert (found["Cause"]["Kind"], found["Failed"]) == ("error-rate", ["a"])
    message = "24 of 40 requests failed with the change, 0 of 150 without it"
    assert found["Summary"] == f"{message}. The other 3 instances never received the change."
    assert found["ErrorRates"] == {
        "Status": "exceeded",
        "CanaryTotal": 40,
        "CanaryFailed": 24,
        "CanaryRejected": 0,
        "CanaryStuck": 0,
        "BaselineTotal": 150,
        "BaselineFailed": 0,
        "Summary": message,
    }


@pytest.mark.gate
def test_counts_are_replicated_once_per_step_and_survive_failover(busy: BusyFleet) -> None:
    """Running counts stay out of the log, but a new leader still reports completed steps."""
    id_ = busy.begin("1", "50%")
    assert busy.get_rollout(id_)["ErrorRates"]["Status"] == "pending"
    busy.advance(100, lambda: busy.get_rollout(id_)["Step"] == 2)
    first_step = busy.get_rollout(id_)["ErrorRates"]["CanaryTotal"]
    assert first_step >= BAKE_SECONDS * busy.traffic.total
    busy.term += 1
    at_promotion = busy.until(id_, "confirming")["ErrorRates"]
    busy.term += 1
    assert outcome(busy, id_) == ("done", "evaluated")
    assert busy.get_rollout(id_)["ErrorRates"] == at_promotion
    assert at_promotion["CanaryTotal"] >= first_step + 2 * (BAKE_SECONDS - 1) * busy.traffic.total
    updates = [command for command in busy.proposed if isinstance(command, UpdateRollout)]
    assert len({update.requests for update in updates if update.requests}) == 2


@pytest.mark.gate
def test_no_traffic_is_reported_as_not_evaluated(busy: BusyFleet) -> None:
    """An idle canary passes, but isn't presented as tested."""
    busy.traffic = Traffic(total=0)
    found = busy.until(busy.begin())
    assert found["State"] == "done"
    assert found["ErrorRates"]["Summary"] == "not evaluated (too little traffic to compare)"


@pytest.mark.gate
def test_errors_have_no_effect_after_promotion(busy: BusyFleet) -> None:
    """This holds even if the canary was over the threshold when someone promoted the change."""
    id_ = busy.begin("1", "50%")
    busy.traffic.canary_failed = 10
    busy.advance(4)
    busy.apply(PromoteRollout(int(id_)))
    for _ in range(2 * BAKE_SECONDS):
        serve(busy.processes[0], 100, 100)
        busy.advance(1)
    assert outcome(busy, id_) == ("done", "evaluated")
    assert (busy.value(), busy.get_rollout(id_)["Failed"]) == (b"2", [])


@pytest.mark.gate
@pytest.mark.parametrize("options", [{"Steps": ["1", "50%"]}, {"Steps": ["1"]}, {"Drill": True}])
def test_a_step_cannot_pass_during_the_hold(busy: BusyFleet, options: dict[str, Any]) -> None:
    """Errors that begin just before the bake time ends still stop the change."""
    id_ = busy.request(**options)[1]["ID"]
    busy.advance(BAKE_SECONDS + 1)
    serve(busy.processes[0], 50, 50)
    assert outcome(busy, id_) == ("withdrawn", "exceeded")
    assert busy.canaries() == {"a"}


@pytest.mark.gate
def test_a_short_step_waits_for_the_baseline(busy: BusyFleet) -> None:
    """The other instances may still be reconnecting when the bake time ends."""
    busy.traffic.canary_failed = 10
    id_ = busy.begin(Bake="2s")
    for is_silent in (True, False):
        for process in busy.processes[1:]:
            process.is_silent = is_silent
        busy.advance(9)
    assert outcome(busy, id_) == ("withdrawn", "exceeded")


@pytest.mark.gate
@pytest.mark.parametrize("interval", [1, 4])
def test_a_shared_outage_does_not_abort(
    busy: BusyFleet, monkeypatch: pytest.MonkeyPatch, interval: int
) -> None:
    """The others may report the outage two report intervals after the canary."""
    monkeypatch.setattr(rows, "INSTANCES_PER_SECOND", len(busy.processes) / interval)
    id_ = busy.begin()
    busy.advance(5)
    serve(busy.processes[0], 50, 50)
    busy.advance(2 * interval)
    for process in busy.processes[1:]:
        serve(process, 50, 50)
    assert outcome(busy, id_) == ("done", "evaluated")


@pytest.mark.gate
def test_errors_from_before_the_switch_do_not_count(busy: BusyFleet) -> None:
    """The canary's first report with the change includes requests that it served without it."""
    id_ = busy.begin()
    busy.advance(1)
    assert busy.processes[0].trial
    serve(busy.processes[0], 500, 500)
    assert busy.until(id_)["ErrorRates"]["CanaryFailed"] == 0


@pytest.mark.gate
def test_a_new_leader_ignores_lifetime_counters(busy: BusyFleet) -> None:
    """A worker that reappears after a failover doesn't bring its old errors along."""
    id_ = busy.begin()
    busy.advance(3)
    busy.term += 1
    busy.advance(2)
    busy.start("a", trial=id_, fields={"Requests": {"Total": 900, "Failed": 900}})
    assert outcome(busy, id_) == ("done", "evaluated")


@pytest.mark.gate
def test_a_new_leader_still_aborts(busy: BusyFleet) -> None:
    """A failover during the hold restarts both the count and the bake time."""
    id_ = busy.begin()
    busy.advance(BAKE_SECONDS)
    busy.traffic.canary_failed = 10
    busy.advance(2)
    busy.term += 1
    assert outcome(busy, id_) == ("withdrawn", "exceeded")


def test_a_worker_that_lives_between_two_evaluations_counts_once(busy: BusyFleet) -> None:
    """The leader sees only the last report of a recycled worker, but sees it repeatedly."""
    id_ = busy.begin()
    busy.advance(3)
    worker = busy.start("a", fields={"Worker": True})
    serve(worker, 7, 7)  # before it loads the change
    busy.send_report(worker)
    serve(worker, 30, 30)
    busy.stop(worker)
    rates = busy.until(id_)["ErrorRates"]
    assert (rates["Status"], rates["CanaryFailed"]) == ("exceeded", 30)


@pytest.mark.gate
@pytest.mark.parametrize(("total", "failed"), [(2**62, 2**62), (-45, 0), (-9, 2**62)])
def test_absurd_counters_do_not_abort(busy: BusyFleet, total: int, failed: int) -> None:
    """Counters may jump, go backward, or claim more failures than requests."""
    id_ = busy.begin()
    busy.advance(4)
    serve(busy.processes[0], total, failed)
    assert outcome(busy, id_) == ("done", "evaluated")


@pytest.mark.parametrize("total", [-1, 2**64, 1.5, "many"])
def test_invalid_counters_are_rejected(fleet: Fleet, total: object) -> None:
    """The error names the field."""
    report = {"Name": "a", "Prefixes": ["app/"], "Sequence": 1, "Requests": {"Total": total}}
    status, problem = fleet.call("PUT", "/v1/clients/process-1", report)
    assert (status, "Total" in problem["detail"]) == (400, True)


def test_sums_are_capped() -> None:
    """No amount of reported traffic makes a log entry impossible to encode."""
    most = RequestCounts(REQUESTS_MAX, REQUESTS_MAX, REQUESTS_MAX, REQUESTS_MAX)
    assert most + most == most


@pytest.mark.gate
def test_a_partial_fix_passes(busy: BusyFleet) -> None:
    """Canaries only have to be no worse than the instances without the change."""
    busy.traffic = Traffic(canary_failed=3, baseline_failed=10)
    assert outcome(busy, busy.begin("1", "50%", Repair=True)) == ("done", "evaluated")


@pytest.mark.gate
def test_errors_during_the_start_period_do_not_count(busy: BusyFleet) -> None:
    """A canary with a start period is counted from its first passing health check."""
    canary = busy.processes[0]
    canary.fields |= {"StartPeriod": 30, "Check": {"Passed": 0}}
    canary.on_candidate = {"Check": {}}
    busy.traffic.canary_failed = 10
    id_ = busy.begin()
    busy.advance(8)
    canary.on_candidate = {}
    busy.traffic.canary_failed = 0
    assert outcome(busy, id_) == ("done", "evaluated")


@pytest.mark.gate
def test_a_drill_is_caught_by_error_rates(busy: BusyFleet) -> None:
    """The finding and its counts survive a failover during the recovery."""
    busy.traffic.canary_failed = 6
    id_ = busy.request(Drill=True)[1]["ID"]
    busy.advance(100, lambda: busy.get_rollout(id_)["Drill"]["Finding"] is not None)
    busy.term += 1
    found = busy.until(id_)
    assert (found["Drill"]["Verdict"], found["Drill"]["Finding"]["Kind"]) == (
        "caught",
        "error-rate",
    )
    assert "24 of 40 requests failed with the change, 0 of 150 without it" in found["Summary"]


@pytest.mark.gate
def test_error_rates_can_be_ignored(busy: BusyFleet) -> None:
    """The option needs steps, and a new leader honors it."""
    assert busy.request(IgnoreErrorRates=True)[0] == 400
    busy.traffic.canary_failed = 10
    id_ = busy.begin(IgnoreErrorRates=True)
    busy.advance(3)
    busy.term += 1
    assert outcome(busy, id_) == ("done", "ignored")


@pytest.mark.parametrize(
    ("operator", "writable", "expected"),
    [("read", "app/", 403), ("write", "app/db/", 403), ("write", "app/", 200)],
)
def test_ignoring_error_rates_takes_the_authority_to_change_the_rule(
    acl: AclAdmin, guarded: Fleet, operator: str, writable: str, expected: int
) -> None:
    """Any of these tokens could start the same rollout with error rates on."""
    guarded.start("a", "b")
    assert guarded.call("PUT", "/v1/protection/app/", {"Steps": [1], "Bake": "10s"})[0] == 200
    guarded.token = acl.token(
        f'operator = "{operator}"\nkey_prefix "{writable}" {{ policy = "write" }}'
    )["SecretID"]
    keys: dict[str, bytes | None] = {"app/db/size": b"2"}
    status, found = guarded.request(keys, Prefix="app/db/", IgnoreErrorRates=True)
    assert status == expected, found
    if status == 403:
        assert "ignoring error rates requires operator:write" in found["detail"]
        guarded.begin(keys=keys, Prefix="app/db/")
