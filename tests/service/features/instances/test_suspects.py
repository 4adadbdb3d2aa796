"""Which changes are suspected of causing a failure, and what a token may learn about them."""

import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from kvorum.cli import main
from service.features.instances import states
from tests.support.acl_admin import MAY_REPORT, AclAdmin
from tests.support.command_line import CommandLine
from tests.support.reporting import Agents, run


def failing(index: int, good: int, **more: Any) -> dict[str, Any]:
    """Return the report fields for a health check that has just started failing."""
    failure = {"Seconds": 0, "Index": index, "Good": good} | more
    return {"Index": index, "Check": {"Failing": True}, "Failure": failure}


def verdict(agents: Agents) -> tuple[str, list[int]]:
    """Return the cause and the indexes of the suspected changes."""
    incident = agents.listed()["Incident"]
    return incident["Cause"], [suspect["Index"] for suspect in incident["Suspects"]]


def skip_an_hour(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make all changes an hour older than the reports."""
    monkeypatch.setattr(states, "time", SimpleNamespace(time=lambda: time.time() + 3600))


def test_all_possible_changes_are_named_until_they_are_undone(agents: Agents) -> None:
    """For a delayed failure, every recent prior change is a suspect except the initial setup."""
    setup, first, second, third, _ = (agents.put(f"app/{key}") for key in "abcde")
    assert agents.listed()["Incident"] is None
    agents.report("a", 1, **failing(third, third, First=setup))
    assert verdict(agents) == ("change", [third, second, first])
    agents.report("a", 2, **failing(third, first))
    assert verdict(agents) == ("change", [third, second])
    agents.call("POST", "/v1/revert", {"Index": third})
    assert verdict(agents) == ("change", [second])
    agents.call("DELETE", "/v1/kv/app/c")
    assert verdict(agents) == ("undone", [])


@pytest.mark.parametrize("cause", ["none", "start"])
def test_a_late_failure_has_no_suspect(
    agents: Agents, monkeypatch: pytest.MonkeyPatch, cause: str
) -> None:
    """The summary says how long after the last change it began."""
    index = agents.put("app/a")
    skip_an_hour(monkeypatch)
    agents.report("a", **failing(index, index if cause == "none" else 0))
    assert verdict(agents) == (cause, [])
    assert "minutes after" in agents.listed()["Incident"]["Summary"]


@pytest.mark.parametrize("key", ["db", "db/retries", "app/db"])
def test_the_rejected_key_names_the_change_even_without_an_onset(agents: Agents, key: str) -> None:
    """The rejected field can be inside a document."""
    good, _, bad, last = (agents.put(f"app/{name}") for name in ("a", "b", "db", "banner"))
    agents.report("a", Index=good, Rejected={"Index": last, "Key": key, "Rule": "is odd"})
    assert verdict(agents) == ("change", [bad])
    assert agents.listed()["Incident"]["RejectedKeys"] == {"app/db": f"{key} is odd"}


def test_a_silent_instance_never_blames_the_initial_keys(
    agents: Agents, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Reverting them would delete the application's settings."""
    agents.report("a", Index=agents.put("app/a"))
    agents.wait(30)
    monkeypatch.setattr(states, "time", SimpleNamespace(time=lambda: time.time() + 30))
    assert verdict(agents) == ("none", [])


def test_a_trial_or_another_cluster_blames_no_stored_change(agents: Agents) -> None:
    """Out-of-range numbers don't cause errors either."""
    index = agents.put("app/a")
    agents.report("a", 1, **failing(index, index, Rollout="9" * 19, Seconds=1e308))
    assert verdict(agents) == ("rollout", [])
    agents.report("a", 2, **failing(index, 1), Cluster="another")
    assert verdict(agents) == ("unknown", [])
    agents.report("a", 3, **failing(2**63 - 1, 2**62))
    assert verdict(agents) == ("unknown", [])


def test_replacements_inherit_the_onset_until_the_group_recovers(
    agents: Agents, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One node that remembers it is enough."""
    good, bad, last = (agents.put(f"app/{key}") for key in "abc")
    skip_an_hour(monkeypatch)
    agents.report("old", **failing(bad, good), Goodbye=True)
    run(agents.nodes[1].clients.sample())
    agents.at.restart()
    run(agents.nodes[1].clients.sample())
    agents.report("new", 1, **failing(last, 0))
    assert verdict(agents) == ("change", [bad])
    agents.report("new", 2, Index=last, Check={"Passed": 0})
    run(agents.nodes[1].clients.sample())
    agents.report("next", **failing(last, 0))
    assert verdict(agents) == ("start", [])


def test_a_token_learns_nothing_about_changes_that_it_may_not_read(
    guarded: Agents, acl: AclAdmin
) -> None:
    """The incident is the same whether a hidden change or a visible one is at fault."""
    reader = acl.token('key_prefix "app/" { policy = "read" }')["SecretID"]
    first, own, hidden = (guarded.put(key) for key in ("app/a", "app/b", "shared/c"))
    answers = []
    for sequence, (bad, good) in enumerate([(own, first), (hidden, own)], 1):
        guarded.token = acl.secret
        guarded.report("a", sequence, **failing(bad, good), Prefixes=["shared/", "app/"])
        run(guarded.at.clients.sample())
        assert verdict(guarded) == ("change", [bad])
        guarded.token = reader
        answers.append((guarded.listed(), guarded.call("GET", "/v1/applications")))
    assert answers[0] == answers[1]
    assert verdict(guarded) == ("hidden", [])
    _, day = guarded.call("GET", "/v1/applications/timeline?prefix=app/")
    assert (day["Samples"], [change["Index"] for change in day["Changes"]]) == ([], [own, first])
    assert guarded.call("GET", "/v1/applications/timeline?prefix=shared/")[0] == 403


@pytest.mark.parametrize("problem", ["unhealthy", "crashed", "rejected"])
def test_a_token_sees_the_suspects_that_it_may_read(
    guarded: Agents, acl: AclAdmin, problem: str
) -> None:
    """It gets the same answer whichever change the instance blames, and never sees the error."""
    reader = acl.token('key_prefix "app/" { policy = "read" }')["SecretID"]
    good = guarded.put("app/size")
    before, own, after = (guarded.put(key, b"2") for key in ("secrets/a", "app/size", "secrets/a"))
    answers = []
    for sequence, (bad, seconds) in enumerate([(before, 900), (own, 0), (after, 1)], 1):
        fields = failing(bad, good, Seconds=seconds) | {"Index": after}
        fields["Check"] = {"Failing": problem == "unhealthy", "Problem": "hunter2"}
        if problem == "crashed":
            fields["Crash"] = "hunter2"
        elif problem == "rejected":
            fields |= {"Index": good, "Rejected": {"Index": after, "Key": "a", "Rule": "hunter2"}}
        guarded.token = acl.secret
        guarded.report("a", sequence, **fields, Prefixes=["secrets/", "app/"])
        guarded.token = reader
        answers.append((guarded.listed(), guarded.call("GET", "/v1/applications")))
        assert verdict(guarded) == ("hidden", [own])
    assert answers[0] == answers[1] == answers[2]
    assert not any(text in str(answers) for text in ("hunter2", "secrets"))


def test_a_readable_change_is_no_suspect_if_it_is_old_or_came_after_the_failure(
    guarded: Agents, acl: AclAdmin, monkeypatch: pytest.MonkeyPatch
) -> None:
    guarded.put("app/size")
    index = guarded.put("app/size", b"2")
    guarded.report("a", **failing(index, index), Prefixes=["secrets/", "app/"])
    guarded.token = acl.token('key_prefix "app/" { policy = "read" }')["SecretID"]
    assert verdict(guarded) == ("hidden", [index])
    guarded.wait(10)  # only the reports get older
    assert verdict(guarded) == ("hidden", [])
    skip_an_hour(monkeypatch)
    assert verdict(guarded) == ("hidden", [])


def test_a_suspect_lists_only_the_keys_of_its_instances(guarded: Agents, acl: AclAdmin) -> None:
    """The same transaction also changed a hidden key."""
    good = guarded.put("app/a")
    operations = [{"KV": {"Verb": "set", "Key": key, "Value": "eA=="}} for key in ("app/a", "z")]
    guarded.call("PUT", "/v1/txn", operations)
    guarded.token = acl.token('key_prefix "app/" { policy = "read" }' + MAY_REPORT)["SecretID"]
    guarded.report("a", **failing(guarded.listed()["Index"], good))
    (suspect,) = guarded.listed()["Incident"]["Suspects"]
    assert (suspect["Keys"], suspect["Writable"]) == (["app/a"], False)


def test_no_revert_is_advised_if_it_cannot_restore_the_keys(
    agents: Agents,
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
) -> None:
    """That's so once a deleted key's TTL has ended."""
    good = agents.put("app/a?ttl=30m")
    agents.call("DELETE", "/v1/kv/app/a")
    agents.report("a", **failing(agents.listed()["Index"], good))
    CommandLine(agents.worker, tmp_path, monkeypatch)
    assert not main.run(["instances", "app/"])
    assert "Undo:   kvorum revert" in capsys.readouterr().err
    skip_an_hour(monkeypatch)
    assert not main.run(["instances", "app/"])
    assert "again; to find it: kvorum history app/a" in capsys.readouterr().err
