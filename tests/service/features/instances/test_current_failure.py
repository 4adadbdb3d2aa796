"""An incident describes the current failure and claims no more than its evidence."""

import time
from types import SimpleNamespace
from typing import Any

import pytest

from service.features.instances import states
from tests.support.reporting import Agents, run

PASSING = {"Passed": 0}
FAILING = {"Failing": True, "Problem": "database is down"}


@pytest.fixture(autouse=True)
def _wall_clock_follows_agents(agents: Agents, monkeypatch: pytest.MonkeyPatch) -> None:
    start = agents.now
    clock = SimpleNamespace(time=lambda: time.time() + agents.now - start)
    monkeypatch.setattr(states, "time", clock)


@pytest.fixture
def change(agents: Agents) -> int:
    """The index of a recent change to an existing key."""
    agents.put("app/mode", b"old")
    return agents.put("app/mode", b"new")


def onset(index: int) -> dict[str, Any]:
    """Return the report fields for a failure that begins now, on a revision that had worked."""
    failure = {"Seconds": 0, "Index": index, "Good": index, "First": index}
    return {"Index": index, "Failure": failure}


def listed_changes(agents: Agents) -> tuple[list[int], list[int]]:
    """Return the indexes of the suspects and of the later changes."""
    incident = agents.listed()["Incident"]
    return (
        [change["Index"] for change in incident["Suspects"]],
        [change["Index"] for change in incident["LaterChanges"]],
    )


@pytest.mark.parametrize("name", ["dead", "other"])
@pytest.mark.parametrize("symptom", [{"Check": FAILING}, {"Crash": "database is down"}])
def test_an_earlier_crash_does_not_explain_a_later_outage(
    agents: Agents, change: int, name: str, symptom: dict[str, Any]
) -> None:
    """Neither the suspects nor the reason come from the process that died earlier."""
    agents.report("dead", **onset(change), Crash="aborted")
    assert listed_changes(agents) == ([change], [])
    agents.wait(700)
    agents.report("next", 1, Name=name, Index=change, Check=PASSING)
    agents.report("next", 2, Name=name, **onset(change), **symptom)
    assert listed_changes(agents) == ([], [])
    (application,) = agents.call("GET", "/v1/applications")[1]["Applications"]
    assert application["Reason"] == application["Incident"]["Reason"] == "database is down"


def test_a_silent_instance_does_not_inherit_an_earlier_onset(agents: Agents, change: int) -> None:
    """It has no health check, so it can't show that it worked after the other instance crashed."""
    agents.report("dead", **onset(change), Crash="aborted")
    agents.wait(700)
    agents.report("silent", Index=change)
    agents.wait(90)
    assert listed_changes(agents) == ([], [])


def test_a_lost_process_with_a_healthy_successor_is_not_an_incident(
    agents: Agents, change: int
) -> None:
    """The listing and the chart agree."""
    agents.report("killed", Name="web", Index=change, Check=PASSING)
    agents.wait(35)
    agents.report("next", 1, Name="web", Index=change, Check={})
    assert agents.listed()["Incident"]
    agents.report("next", 2, Name="web", Index=change, Check=PASSING)
    assert (agents.listed()["Incident"], agents.states()) == (None, {"web": "current"})
    run(agents.at.clients.sample())
    (sample,) = agents.call("GET", "/v1/applications/timeline?prefix=app/")[1]["Samples"]
    assert (sample["Healthy"], sample["Failing"]) == (1, 0)


@pytest.mark.gate
def test_a_crash_loop_keeps_its_suspect_until_the_crashes_stop(agents: Agents, change: int) -> None:
    """Being healthy between crashes isn't a recovery."""
    for attempt in range(3):
        agents.report(f"try-{attempt}", Name="web", **onset(change), Crash="exit code 1")
        agents.wait(200)
    agents.report("next", 1, Name="web", Index=change, Check=PASSING)
    assert listed_changes(agents) == ([change], [])
    agents.wait(100)
    agents.report("next", 2, Name="web", Index=change, Check=PASSING)
    assert agents.listed()["Incident"] is None


def test_later_changes_become_suspects_if_a_revert_does_not_help(
    agents: Agents, change: int
) -> None:
    """They're listed all along, but the write that restored the old value never is."""
    fields = onset(change) | {"Check": FAILING}
    agents.report("web", 1, **fields)
    later = agents.put("app/db")
    assert listed_changes(agents) == ([change], [later])
    fields["Index"] = agents.put("app/mode", b"old")
    assert listed_changes(agents) == ([], [later])
    agents.report("web", 2, **fields)
    assert listed_changes(agents) == ([later], [])


def test_only_comparable_instances_count_as_healthy_peers(agents: Agents, change: int) -> None:
    """A peer must be in the same group, run the same values, and pass its check steadily."""
    agents.report("new", **onset(change), Check=FAILING)
    agents.report("behind", Index=change - 1, Check=PASSING)
    agents.report("worker", 1, Index=change, Check=PASSING, Group="workers")
    agents.report("canary", Index=change, Check=PASSING, Trial={"Rollout": "9"})
    agents.report("unchecked", Index=change)
    agents.report("flapping", 1, Index=change, Check=FAILING)
    agents.report("flapping", 2, Index=change, Check=PASSING)
    assert agents.listed()["Incident"]["HealthyPeers"] == 0
    agents.report("old", Index=change, Check=PASSING)
    assert "1 other instance is healthy" in agents.listed()["Incident"]["Summary"]
    agents.report("worker", 2, **onset(change), Check=FAILING, Group="workers")
    assert agents.listed()["Incident"]["HealthyPeers"] == 0


def refuse(agents: Agents, id_: str, index: int, key: str = "mode") -> None:
    """Report that a release of the instance ``web`` refused to start."""
    rejected = {"Index": index, "Key": key, "Rule": "is too new"}
    agents.report(id_, Name="web", Group="v2", Index=0, Rejected=rejected, Crash="invalid settings")


@pytest.mark.parametrize("key", ["mode", ""])
def test_a_refused_start_blames_no_change(agents: Agents, change: int, key: str) -> None:
    """It doesn't affect a running instance's later rejection either."""
    refuse(agents, "strict", change, key)
    incident = agents.listed()["Incident"]
    assert (incident["Cause"], incident["Suspects"]) == ("start", [])
    assert "refused to start" in incident["Summary"]
    agents.wait(20)
    typo = agents.put("app/timeout")
    rejected = {"Index": typo, "Key": "timeout", "Rule": "must be an integer"}
    agents.report("lax", Name="web", Group="v2", Index=change, Rejected=rejected)
    assert listed_changes(agents) == ([typo], [])
    assert agents.listed()["Incident"]["Since"] > incident["Since"]


@pytest.mark.parametrize("group", ["v2", "v1"])
def test_refused_starts_end_with_a_healthy_successor(
    agents: Agents, change: int, group: str
) -> None:
    """That holds after repeated attempts, and if the release that follows has other fields."""
    for attempt in range(3):
        refuse(agents, f"strict-{attempt}", change)
        agents.wait(20)
    agents.report("lax", Name="web", Group=group, Index=change)
    listing = agents.listed()
    assert ([row["State"] for row in listing["Clients"]], listing["Incident"]) == (
        ["current"],
        None,
    )


def test_an_application_that_was_already_running_does_not_hide_a_refusal(
    agents: Agents, change: int
) -> None:
    """Two applications on one host can have the same default name."""
    agents.report("mailer", 1, Name="web", Group="mail", Index=change)
    agents.wait(5)
    refuse(agents, "strict", change)
    agents.wait(5)
    agents.report("mailer", 2, Name="web", Group="mail", Index=change)
    assert [row["State"] for row in agents.listed()["Clients"]] == ["lost", "current"]
