"""The course of a rollout, and each way in which it can fail."""

import tracemalloc
from typing import Any

import pytest

from service.domain.commands import KvPut, RestoreBegin, RestoreCommit
from service.domain.rollouts import WriteRollout
from tests.support.acl_keeper import Keeper
from tests.support.simulated_fleet import BAKE_SECONDS, Fleet

NAMES = [f"web-{number}" for number in range(1, 9)]
FAILING = {"Check": {"Failing": True, "Problem": "the pool is empty"}}
PASSING = {"Check": {"Passed": 0.5}}


def is_untouched(fleet: Fleet, rollout: Any) -> bool:
    """Whether a rollout was withdrawn without a write."""
    return (rollout["State"], rollout["Index"], fleet.value()) == ("withdrawn", 0, b"20")


def test_a_good_change_goes_through_its_steps(fleet: Fleet) -> None:
    """The keys change last, in one change that has the author of the rollout."""
    fleet.start(*NAMES)
    keys: dict[str, bytes | None] = {"app/size": b"2", "app/new": b"x"}
    id_ = fleet.begin("1", "30%", keys=keys, X_Change_Author="ada", X_Change_Reason="why")
    fleet.live(BAKE_SECONDS)
    assert (fleet.shown(id_)["Step"], fleet.testers()) == (1, {"web-1"})
    fleet.live(5)
    assert (fleet.shown(id_)["Step"], len(fleet.testers()), fleet.value()) == (2, 3, b"20")
    assert fleet.until(id_, "confirming")["Seconds"] >= BAKE_SECONDS - 5
    assert fleet.value() == b"2"
    done = fleet.until(id_)
    assert (done["State"], done["Summary"]) == ("done", "2 keys were written.")
    assert done["Seconds"] >= BAKE_SECONDS
    assert fleet.processes[0].tried == [keys]
    assert not any(one.trial for one in fleet.processes)
    ended, wrote, began, _ = fleet.call("GET", "/v1/changes?prefix=app/")[1]["changes"]
    assert [(one["Kind"], one["Summary"]) for one in (began, wrote, ended)] == [
        ("rollout", f"rollout {id_} began, with the steps 1, 30%"),
        ("keys", f"rollout {id_} wrote its keys"),
        ("rollout", f"rollout {id_} is done"),
    ]
    assert (wrote["Index"], wrote["Author"], wrote["Reason"]) == (done["Index"], "ada", "why")
    assert fleet.shown(id_, "?keys")["Keys"] == wrote["Keys"]


@pytest.mark.parametrize(
    ("said", "reason"),
    [
        (
            {"Rejects": {"Key": "size", "Rule": "must be at least 4"}},
            "web-1 rejected the change: size must be at least 4",
        ),
        (FAILING, "web-1 turned unhealthy after 1 s: the pool is empty"),
    ],
)
def test_a_bad_change_stops_at_one_instance(fleet: Fleet, said: Any, reason: str) -> None:
    """The outcome has the name and the reason."""
    fleet.start(*NAMES, on_candidate=said)
    id_ = fleet.begin("1", "25%")
    rollout = fleet.until(id_)
    assert is_untouched(fleet, rollout)
    assert rollout["Summary"] == f"{reason}. The other 7 instances never saw the change."
    assert rollout["Failed"] == rollout["Instances"] == list(fleet.testers()) == ["web-1"]
    (key,) = fleet.shown(id_, "?keys")["Keys"]
    assert (key["Old"], key["New"]) == ("MjA=", "Mg==")
    fleet.live(1)
    assert not fleet.processes[0].trial


def test_health_from_before_the_end_of_the_bake_time_does_not_count(fleet: Fleet) -> None:
    """A check that has failed once, or hangs, has not yet failed three times."""
    process = fleet.start("web-1", fields=dict(PASSING))
    id_ = fleet.begin()
    fleet.live(BAKE_SECONDS - 1)
    for second in range(1, 8):
        process.fields["Check"] = {"Passed": second + 1 if second < 5 else None}
        fleet.live(1)
    process.fields |= FAILING
    assert is_untouched(fleet, fleet.until(id_))


@pytest.mark.parametrize("restarts", [False, True])
def test_silence_is_never_success(fleet: Fleet, restarts: bool) -> None:
    """One of two processes crashes. Its successor gets the candidate, but makes up for nothing."""
    crashing = fleet.start("web-1", "web-1")
    id_ = fleet.begin()
    fleet.live(3)
    crashing.is_silent = True
    if restarts:
        assert fleet.start("web-1").tried
    rollout = fleet.until(id_)
    assert is_untouched(fleet, rollout)
    assert (rollout["Reason"], rollout["Seconds"]) == (
        "web-1 fell silent, so it may have crashed",
        30,
    )


def test_a_process_must_apply_the_candidate_within_a_minute(fleet: Fleet) -> None:
    """Its callback may hang."""
    fleet.start("web-1", takes_candidates=False)
    rollout = fleet.until(fleet.begin())
    assert is_untouched(fleet, rollout)
    assert rollout["Reason"] == "web-1 has not applied the change in 60 s"


def test_a_check_that_never_passes_ends_the_rollout(fleet: Fleet) -> None:
    """No rollout stays active for ever."""
    process = fleet.start("web-1", on_candidate={"Check": {}})
    id_ = fleet.begin()
    fleet.live(20)
    fleet.wait(1_000)
    fleet.report_of(process)
    fleet.look()
    assert fleet.shown(id_)["Reason"] == "web-1 has not said that it is healthy with the change"


@pytest.mark.parametrize("restarts", [False, True])
def test_the_end_of_the_last_process_withdraws(fleet: Fleet, restarts: bool) -> None:
    """A failed liveness probe also stops a program cleanly, and starts it again."""
    process = fleet.start("web-1")
    id_ = fleet.begin()
    fleet.live(3)
    fleet.stop(process)
    if restarts:
        fleet.start("web-1")
    rollout = fleet.until(id_)
    assert is_untouched(fleet, rollout)
    assert rollout["Reason"] == "web-1 stopped after 3 s"


def test_workers_may_be_replaced_one_by_one(fleet: Fleet) -> None:
    """A web server recycles its workers."""
    fleet.start("web-1", "web-1")
    id_ = fleet.begin("1", "1")
    for process in fleet.processes[:2]:
        fleet.stop(process)
        fleet.start("web-1")
        fleet.live(3)
    assert fleet.until(id_)["State"] == "done"


def test_the_bake_time_starts_again_after_a_return_to_the_stored_values(fleet: Fleet) -> None:
    """A process does this by itself when it has lost the cluster."""
    process = fleet.start("web-1")
    id_ = fleet.begin()
    fleet.live(BAKE_SECONDS - 1)
    process.trial = ""
    assert fleet.until(id_, "confirming")["Seconds"] > BAKE_SECONDS


def test_only_instances_that_would_prove_something_are_chosen(fleet: Fleet) -> None:
    """Those with a health check come first."""
    fleet.put("own/size")
    fleet.start("a-overrides", prefixes=("app/", "own/"))
    fleet.start("b-elsewhere", prefixes=("app-dev/",))
    fleet.start("c-unhealthy", fields=dict(FAILING))
    fleet.start("d-rejects", fields={"Rejected": {"Key": "x"}})
    fleet.start("e-plain", prefixes=("own/", "app/"))
    fleet.start("f-checked", fields=dict(PASSING))
    fleet.start("g-lost").is_silent = True
    fleet.live(20)
    rollout = fleet.shown(fleet.begin("100%"))
    assert (rollout["Instances"], rollout["Total"]) == (["f-checked", "e-plain"], 4)


def test_an_instance_takes_part_in_one_rollout_at_a_time(fleet: Fleet) -> None:
    """It gets only the keys below its own prefixes."""
    fleet.start("web-1", prefixes=("app/db/", "other/"))
    fleet.begin(keys={"app/db/host": b"h", "app/secret": b"s"})
    status, problem = fleet.request({"other/a": b"1"}, Prefix="other", Steps=["1"])
    assert (status, problem["type"].rpartition(":")[2]) == (409, "no-instances")
    fleet.live(2)
    assert fleet.processes[0].tried == [{"app/db/host": b"h"}]


def test_a_new_leader_starts_the_timers_again(fleet: Fleet) -> None:
    """The time without a leader does not count."""
    fleet.start("web-1")
    id_ = fleet.begin()
    fleet.live(BAKE_SECONDS - 1)
    fleet.term += 1
    fleet.node.restart()
    fleet.wait(100)
    fleet.look()
    rollout = fleet.until(id_, "confirming")
    assert (rollout["State"], rollout["Seconds"] > BAKE_SECONDS) == ("confirming", True)


def test_the_node_of_a_chosen_instance_may_die(fleet: Fleet) -> None:
    """The process has 30 s from then on to find another node."""
    process = fleet.start("web-1", node=1)
    id_ = fleet.begin()
    fleet.live(3)
    process.is_silent = True
    fleet.live(9)
    fleet.nodes[1].condition = "paused"
    fleet.live(28)
    process.node, process.is_silent = 2, False
    assert fleet.until(id_)["State"] == "done"


def test_a_write_below_the_prefix_wins(fleet: Fleet) -> None:
    """Before the keys are written, and afterwards."""
    process = fleet.start("web-1")
    id_ = fleet.begin()
    fleet.put("app-dev/other")
    fleet.live(2)
    fleet.put("app/other")
    rollout = fleet.until(id_)
    assert is_untouched(fleet, rollout)
    assert rollout["Reason"] == 'someone changed "app/other"'
    fleet.until(id_ := fleet.begin(), "confirming")
    fleet.put("app/other", b"2")
    process.fields |= FAILING
    assert (fleet.until(id_)["State"], fleet.value()) == ("done", b"2")


@pytest.mark.parametrize("between", ["nothing", "write", "schema"])
def test_a_late_or_repeated_command_changes_nothing(fleet: Fleet, between: str) -> None:
    """The nodes check again what the leader has seen."""
    fleet.start("web-1")
    id_ = fleet.begin("1", "1")
    while fleet.shown(id_)["Step"] < 2:
        fleet.live(1)
    fleet.apply(fleet.proposed[-1])
    while not isinstance(fleet.proposed[-1], WriteRollout):
        fleet.wait(1)
        fleet.report_of(fleet.processes[0])
        fleet.look(applies=False)
    if between == "write":
        fleet.put("app/other")
    if between == "schema":
        assert fleet.call("PUT", "/v1/schema/app/", {"type": "object"})[0] == 200
    for command in fleet.proposed * 2:
        fleet.apply(command)
    revisions = fleet.call("GET", "/v1/history/app/size")[1]["revisions"]
    assert (len(revisions), fleet.shown(id_)["Step"]) == (2 if between == "nothing" else 1, 2)


def test_the_schema_is_checked_again(fleet: Fleet) -> None:
    """It has changed during the trial."""
    fleet.start("web-1")
    id_ = fleet.begin()
    schema = {"properties": {"size": {"type": "integer", "minimum": 4}}}
    assert fleet.call("PUT", "/v1/schema/app/", schema)[0] == 200
    rollout = fleet.until(id_)
    assert is_untouched(fleet, rollout)
    assert rollout["Reason"] == "the schema has changed: app/size must be at least 4"


@pytest.mark.parametrize("is_deleted", [False, True])
def test_the_permission_is_checked_again(guarded: Fleet, acl: Keeper, is_deleted: bool) -> None:
    """The token was deleted during the trial."""
    token = acl.token('key_prefix "app/" { policy = "write" }')
    guarded.start("web-1")
    id_ = guarded.begin(X_Consul_Token=token["SecretID"])
    if is_deleted:
        assert guarded.call("DELETE", f"/v1/acl/token/{token['AccessorID']}")[0] == 200
    rollout = guarded.until(id_)
    assert rollout["Reason"] == "its token may no longer write the keys" * is_deleted
    assert is_untouched(guarded, rollout) == is_deleted


def test_the_outcome_names_the_token_that_has_reported(guarded: Fleet, acl: Keeper) -> None:
    """Every client that may read the prefix can stop a rollout."""
    token = acl.token('key_prefix "app/" { policy = "read" }')
    guarded.start("web-1", token=token["SecretID"], on_candidate=FAILING)
    assert guarded.until(guarded.begin())["Reason"].endswith(f"(token {token['AccessorID']})")


def test_a_restore_ends_all_rollouts(fleet: Fleet) -> None:
    """The instance returns to the stored values."""
    process = fleet.start("web-1")
    id_ = fleet.begin()
    fleet.live(2)
    fleet.apply(RestoreBegin("r"))
    fleet.apply(RestoreCommit("r", 0, 0, 0))
    rollout = fleet.shown(id_, "?keys")
    assert (rollout["State"], rollout["Keys"]) == ("withdrawn", None)
    assert rollout["Reason"] == "a restore has replaced the keys"
    assert "Trial" not in fleet.report_of(process)


@pytest.mark.parametrize("failing", [1, 2])
@pytest.mark.parametrize("how", ["unhealthy", "rejects", "crashes", "stops"])
def test_a_written_change_is_reverted_if_a_tenth_fails(
    fleet: Fleet, failing: int, how: str
) -> None:
    """A tenth of eleven is two. A clean stop is no failure, even if only a later leader looks."""
    fleet.start(*NAMES, "web-9", "x-1", "x-2")
    id_ = fleet.begin()
    written = fleet.until(id_, "confirming")["Index"]
    for process in fleet.processes[-failing:]:
        process.is_silent = how == "crashes"
        process.fields |= FAILING if how == "unhealthy" else {}
        if how == "rejects":
            process.fields |= {"Index": 1, "Rejected": {"Index": written, "Key": "size"}}
        if how == "stops":
            fleet.stop(process)
            fleet.term += 1
            fleet.wait(40)
    rollout = fleet.until(id_)
    if failing == 1 or how == "stops":
        assert (rollout["State"], fleet.value()) == ("done", b"2")
        return
    assert (rollout["State"], fleet.value()) == ("withdrawn", b"20")
    assert rollout["Summary"].startswith("2 of 11 instances failed after the keys were written; x-")
    assert sorted(rollout["Failed"]) == ["x-1", "x-2"]
    newest = fleet.call("GET", "/v1/changes?prefix=app/")[1]["changes"][0]
    assert newest["Summary"] == f"rollout {id_} was withdrawn, and reverted change {written}"


def test_a_leader_that_has_restarted_learns_of_earlier_goodbyes(fleet: Fleet) -> None:
    """Or else a deployment would look like a crash, and a good change would be reverted."""
    process = fleet.start("web-1", "web-2", node=1)
    id_ = fleet.begin()
    fleet.until(id_, "confirming")
    fleet.stop(process)
    fleet.wait(40)
    fleet.node.restart()
    fleet.term += 1
    assert (fleet.until(id_)["State"], fleet.value()) == ("done", b"2")


def test_a_revert_that_is_impossible_is_not_called_withdrawn(fleet: Fleet) -> None:
    """Someone has purged the old value."""
    process = fleet.start("web-1")
    fleet.until(id_ := fleet.begin(), "confirming")
    assert fleet.call("DELETE", "/v1/history/app/size")[0] == 200
    process.fields |= FAILING
    rollout = fleet.until(id_)
    assert (rollout["State"], fleet.value()) == ("done", b"2")
    assert rollout["Reason"].endswith("could not be reverted: the old values are no longer kept")


@pytest.mark.parametrize("state", ["trying", "confirming"])
def test_a_process_with_other_keys_has_no_say(guarded: Fleet, acl: Keeper, state: str) -> None:
    """It has the name of a chosen instance, but its token may not read the prefix."""
    guarded.start("web-1")
    guarded.until(id_ := guarded.begin(), state)
    token = acl.token('key_prefix "other/" { policy = "read" }')["SecretID"]
    said = {"Trial": {"Rollout": id_}, **FAILING}
    guarded.start("web-1", prefixes=("other/",), token=token, fields=said)
    assert (guarded.until(id_)["State"], guarded.value()) == ("done", b"2")


@pytest.mark.parametrize("deep", ["app/", "own/"])
def test_a_key_with_very_many_folders_costs_little_memory(fleet: Fleet, deep: str) -> None:
    """The names of all its folders together would have 100 MB."""
    fleet.start("web-1", prefixes=("app/", "own/"))
    key = deep + "0/" * 10_000
    fleet.apply(KvPut(key.encode(), b"old"))
    tracemalloc.start()
    try:
        fleet.begin(keys={key if deep == "app/" else "app/a": b"new"})
        assert tracemalloc.get_traced_memory()[1] < 30_000_000
    finally:
        tracemalloc.stop()


def test_the_bad_candidate_of_another_rollout_reverts_nothing(fleet: Fleet) -> None:
    """An instance is free for the next trial as soon as the keys are written."""
    process = fleet.start("web-1", prefixes=("app/", "other/"))
    fleet.until(good := fleet.begin(), "confirming")
    fleet.live(2)
    process.on_candidate = FAILING
    bad = fleet.begin(keys={"other/a": b"1"}, Prefix="other/")
    assert (fleet.until(bad)["State"], fleet.until(good)["State"]) == ("withdrawn", "done")
