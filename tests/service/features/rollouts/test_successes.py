"""Canaries must keep serving successful requests, whether or not they have peers."""

from typing import Any

import pytest

from service.domain.rollouts import PromoteRollout
from tests.support.api_worker import Worker
from tests.support.simulated_fleet import BAKE_SECONDS, Fleet, Process

# What a process serves each second. Stuck is a current value rather than an increase.
HEALTHY = {"Total": 4, "Succeeded": 4}
FAILING = {"Total": 4, "Failed": 4}
REJECTING = {"Total": 4}
HANGING = {"Stuck": 1}
IDLE: dict[str, int] = {}


class Site(Fleet):
    """Instances that have been serving their ``usual`` traffic. The first canary is ``a``.

    :ivar with_change: the traffic of the canaries.
    :ivar old_clients: the instances that omit the optional counts.
    """

    def __init__(
        self, worker: Worker, names: str, usual: dict[str, int] = HEALTHY, old_clients: str = ""
    ) -> None:
        super().__init__(worker)
        self.usual = self.with_change = usual
        self.old_clients = old_clients
        self.start(*names)
        self.advance(5)

    def send_report(self, process: Process) -> Any:
        """Serve some requests, then report."""
        served = self.with_change if process.trial else self.usual
        counters = process.fields.setdefault("Requests", {})
        names = ["Total", "Failed"]
        if process.name not in self.old_clients:
            names.append("Succeeded")
            counters["Stuck"] = served.get("Stuck", 0)
        for name in names:
            counters[name] = counters.get(name, 0) + served.get(name, 0)
        return super().send_report(process)

    def change(self, effect: dict[str, int], **options: Any) -> str:
        """Start a rollout whose effect begins once the canary has switched. Return its ID."""
        id_ = self.request(**options or {"Steps": [1]})[1]["ID"]
        self.advance(2)
        self.with_change = effect
        return str(id_)


@pytest.mark.gate
@pytest.mark.parametrize("names", ["a", "ab"])
@pytest.mark.parametrize(
    ("effect", "message"),
    [
        (FAILING, "20 of 20 requests failed with the change, 0 of "),
        (REJECTING, " rejected or redirected), but about "),
        (HANGING, "0 of 1 requests succeeded with the change (1 stuck), but about "),
    ],
)
def test_a_canary_that_stops_serving_aborts_the_rollout(
    worker: Worker, names: str, effect: dict[str, int], message: str
) -> None:
    """The step waits for the verdict, even though its bake time is shorter."""
    site = Site(worker, names)
    found = site.until(site.change(effect))
    assert (found["State"], found["Index"], found["Failed"]) == ("withdrawn", 0, ["a"])
    assert found["ErrorRates"]["Status"] == "exceeded"
    assert message in found["Summary"]


@pytest.mark.gate
@pytest.mark.parametrize("effect", [FAILING, REJECTING, HANGING])
def test_drills_catch_the_same_failures(worker: Worker, effect: dict[str, int]) -> None:
    """One instance is enough."""
    site = Site(worker, "a")
    drill = site.until(site.change(effect, Drill=True))["Drill"]
    assert (drill["Verdict"], drill["Finding"]["Kind"]) == ("caught", "error-rate")


@pytest.mark.gate
@pytest.mark.parametrize(
    ("usual", "effect"),
    [
        pytest.param(HEALTHY, IDLE, id="users leave"),
        pytest.param(HEALTHY, {"Total": 90, "Succeeded": 4}, id="a scanner arrives"),
        pytest.param({"Total": 8, "Succeeded": 4}, REJECTING, id="only bots stay"),
        pytest.param(HEALTHY | HANGING, HANGING, id="only a stream stays"),
        pytest.param(HEALTHY, HEALTHY | HANGING, id="one request is slow"),
        pytest.param(FAILING, FAILING, id="the errors are old"),
    ],
)
def test_ordinary_traffic_does_not_abort(
    worker: Worker, usual: dict[str, int], effect: dict[str, int]
) -> None:
    """Missing successes only count if something new takes their place."""
    site = Site(worker, "a", usual)
    assert site.until(site.change(effect))["State"] == "done"


@pytest.mark.gate
@pytest.mark.parametrize("effect", [FAILING, REJECTING, HANGING])
def test_a_lasting_shared_outage_does_not_abort(worker: Worker, effect: dict[str, int]) -> None:
    """Peers take precedence over the canary's history, even if they finish no requests."""
    site = Site(worker, "ab")
    id_ = site.change(effect, Steps=[1], Bake="25s")
    site.usual = effect
    assert site.until(id_, "confirming")["State"] == "confirming"


@pytest.mark.gate
def test_errors_on_the_peers_do_not_mask_a_collapse(worker: Worker) -> None:
    """With half of the baseline failing, no error rate could be twice as high."""
    site = Site(worker, "ab", {"Total": 8, "Failed": 4, "Succeeded": 4})
    assert site.until(site.change({"Total": 8, "Failed": 8}))["State"] == "withdrawn"


@pytest.mark.gate
@pytest.mark.parametrize(("failures", "state"), [(2, "done"), (3, "withdrawn")])
def test_a_nearly_idle_canary_needs_three_failures(
    worker: Worker, failures: int, state: str
) -> None:
    """It may have been ejected by a load balancer, or it may be busy with a long task."""
    site = Site(worker, "ab")
    id_ = site.change({"Total": 1, "Failed": 1})
    site.advance(failures)
    site.with_change = IDLE
    assert site.until(id_)["State"] == state


@pytest.mark.gate
@pytest.mark.parametrize("names", ["a", "ab"])
@pytest.mark.parametrize(("rejections", "state"), [(4, "done"), (5, "withdrawn")])
def test_five_rejections_explain_any_number_of_missing_successes(
    worker: Worker, names: str, rejections: int, state: str
) -> None:
    """An error page loads no assets, and an ejected canary only receives probes."""
    site = Site(worker, names, {"Total": 20, "Succeeded": 20})
    id_ = site.change({"Total": 1})
    site.advance(rejections)
    site.with_change = IDLE
    assert site.until(id_)["State"] == state


@pytest.mark.gate
@pytest.mark.parametrize("names", ["a", "ab"])
def test_a_short_bake_waits_until_a_request_succeeds(worker: Worker, names: str) -> None:
    """The bake time ends before the baseline predicts enough successes to reveal a collapse."""
    site = Site(worker, names, {"Total": 1, "Succeeded": 1})
    assert site.until(site.change({"Total": 1}, Steps=[1], Bake="5s"))["State"] == "withdrawn"


@pytest.mark.gate
def test_a_rollout_waits_for_stuck_requests(worker: Worker) -> None:
    """It continues if the stall ends within 30 seconds."""
    site = Site(worker, "a")
    id_ = site.change(HANGING)
    site.advance(25)
    assert site.get_rollout(id_)["State"] == "trying"
    site.with_change = HEALTHY
    assert site.until(id_)["State"] == "done"


@pytest.mark.gate
def test_a_rollout_waits_for_a_blocked_health_check(worker: Worker) -> None:
    """That includes a peer's check, since the canary may be holding the lock."""
    site = Site(worker, "ab")
    id_ = site.change(HEALTHY)
    site.processes[1].fields["Check"] = {"Blocked": True}
    site.advance(2 * BAKE_SECONDS)
    found = site.get_rollout(id_)
    assert (found["State"], found["Waiting"]) == ("trying", "b to report")
    site.processes[1].fields["Check"] = {"Passed": 0}
    assert site.until(id_)["State"] == "done"


@pytest.mark.gate
@pytest.mark.parametrize("event", ["failover", "recycling"])
def test_the_history_survives(worker: Worker, event: str) -> None:
    """Both the leader and the node that receives the reports have a copy."""
    site = Site(worker, "a")
    site.processes[0].fields["Worker"] = True
    id_ = site.change(REJECTING)
    if event == "failover":
        site.term += 1
    else:
        site.start("a", trial=id_)
        site.stop(site.processes[0])
    assert site.until(id_)["State"] == "withdrawn"


@pytest.mark.gate
@pytest.mark.parametrize(
    ("effect", "state", "message"),
    [
        (FAILING, "withdrawn", "with no earlier traffic to compare"),
        (REJECTING, "done", "rejected and stuck requests weren't fully evaluated"),
    ],
)
def test_only_errors_are_evaluated_if_the_history_is_lost(
    worker: Worker, effect: dict[str, int], state: str, message: str
) -> None:
    """The canary moves to another node during a failover."""
    site = Site(worker, "a")
    id_ = site.change(effect)
    site.processes[0].node = 1
    site.term += 1
    found = site.until(id_)
    assert found["State"] == state
    assert message in found["ErrorRates"]["Summary"]


@pytest.mark.gate
def test_a_step_that_is_cut_short_does_not_report_a_missing_baseline(worker: Worker) -> None:
    """The same goes for the moment between the last step and promotion."""
    site = Site(worker, "a", {"Total": 8, "Succeeded": 8})
    id_ = site.change(site.usual)
    site.apply(PromoteRollout(int(id_)))
    assert site.until(id_)["ErrorRates"]["Summary"].endswith("before it")


@pytest.mark.gate
@pytest.mark.parametrize("old_clients", ["a", "b", "ab"])
def test_old_clients_cause_no_false_abort(worker: Worker, old_clients: str) -> None:
    """They don't count successes, and probes dilute their error rate."""
    site = Site(worker, "ab", {"Total": 9, "Failed": 3, "Succeeded": 6}, old_clients)
    id_ = site.change(site.usual)
    for _ in range(BAKE_SECONDS):
        for process in site.processes:
            process.fields["Requests"]["Total"] += 90 * (process.name in old_clients)
        site.advance(1)
    found = site.until(id_)
    assert found["State"] == "done"
    assert ("weren't fully evaluated" in found["ErrorRates"]["Summary"]) == ("a" in old_clients)
