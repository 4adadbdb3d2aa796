"""``Canary`` chooses the instance that gets a change first."""

import socket
from functools import partial
from pathlib import Path

import pytest

from kvorum import Client
from kvorum.live.identity import Identity
from service.features.rollouts.evaluation.stages import RETURN_SECONDS
from tests.support.command_line import CommandLine
from tests.support.simulated_fleet import BAKE_SECONDS, Fleet

NAMES = [f"shop@web-{number}:app" for number in (1, 2, 3, 30)]
CHOSEN = "shop@web-3:app"


@pytest.mark.parametrize("name", [CHOSEN, "web-3"])
def test_the_canary_can_be_a_name_or_a_host_and_survives_a_leader_change(
    fleet: Fleet, name: str
) -> None:
    fleet.start(*NAMES)
    id_ = fleet.begin("1", "100%", Canary=name)
    fleet.advance(2)
    fleet.term += 1
    fleet.advance(BAKE_SECONDS - 1)
    assert fleet.canaries() == {CHOSEN}
    assert fleet.until(id_)["State"] == "done"


@pytest.mark.parametrize("name", ["web", "web-4", "shop", "other@web-9:other"])
def test_a_name_that_does_not_use_the_keys_is_refused_with_those_that_do(
    fleet: Fleet, name: str
) -> None:
    fleet.start(*NAMES)
    fleet.start("other@web-9:other", prefixes=("other/",))
    status, problem = fleet.request(Steps=["1"], Canary=name, DryRun=True)
    assert (status, CHOSEN in problem["detail"]) == (409, True)


@pytest.mark.parametrize("options", [{"Steps": ["1"]}, {"Drill": True}])
@pytest.mark.parametrize(("name", "reason"), [("web-3", "is failing"), ("web-9", "isn't the name")])
def test_a_refusal_lists_exactly_the_names_that_work(
    fleet: Fleet, name: str, reason: str, options: dict[str, object]
) -> None:
    fleet.start("web-1", "web-2")
    fleet.start("web-3", fields={"Check": {"Failing": True}})
    status, problem = fleet.request(Canary=name, **options)
    assert (status, problem["candidates"]) == (409, ["web-1", "web-2"])
    assert reason in problem["detail"]
    assert problem["detail"].endswith('instead: "web-1", "web-2"')
    for other in problem["candidates"]:
        plan = fleet.request(Canary=other, DryRun=True, **options)[1]
        assert (plan["Canary"], plan["Candidates"]) == (other, problem["candidates"])


def test_a_dry_run_names_the_canary(
    fleet: Fleet, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fleet.start(*NAMES)
    cli = CommandLine(fleet.worker, tmp_path, monkeypatch)
    change = "app/", {"app/size": "2"}
    assert Client().plan(*change).canary is None
    assert Client().plan(*change, steps=["1"]).canary == NAMES[0]
    assert Client().plan(*change, steps=["1"], canary="web-3").canary == CHOSEN
    options = "--prefix=app/", "--set=size=2", "--dry-run"
    for command in ("apply", "--steps=1"), ("drill",):
        assert f"the first canary is {CHOSEN}" in cli.run(*command, *options, "--canary=web-3")
        assert NAMES[0] in cli.run(*command, *options)
        assert "--canary is empty" in cli.run(*command, *options, "--canary=")


def test_a_canary_without_steps_writes_nothing(fleet: Fleet) -> None:
    fleet.start("web-3")
    status, problem = fleet.request(Canary="web-3")
    assert (status, "add --steps" in problem["detail"], fleet.value()) == (400, True, b"20")


def test_a_host_also_matches_an_instance_with_a_name_of_its_own(fleet: Fleet) -> None:
    fleet.start("a")
    fleet.start("b", fields=dict(Identity("b").describe(["app/"])))
    assert fleet.request(Steps=["1"], Canary=socket.gethostname(), DryRun=True)[1]["Canary"] == "b"


def test_every_worker_of_the_instance_gets_the_change(fleet: Fleet) -> None:
    fleet.start("web-1", "web-3", "web-3", "web-3", fields={"Worker": True})
    fleet.begin(Canary="web-3")
    fleet.advance(2)
    assert [bool(process.tried) for process in fleet.processes] == [False, True, True, True]


def test_the_other_groups_get_their_own_canaries_afterward(fleet: Fleet) -> None:
    fleet.start(*NAMES)
    fleet.start("jobs@web-1:app", "jobs@web-2:app", fields={"Group": "jobs"})
    id_ = fleet.begin(Canary="jobs@web-2:app")
    fleet.advance(BAKE_SECONDS - 1)
    assert fleet.canaries() == {"jobs@web-2:app"}
    assert (fleet.until(id_)["State"], len(fleet.canaries())) == ("done", 2)


def test_a_drill_only_needs_a_group_if_the_host_has_several(fleet: Fleet) -> None:
    fleet.start(*NAMES)
    fleet.start("jobs@web-1:app", fields={"Group": "jobs"})
    drill = {"Drill": True, "DryRun": True}
    assert fleet.request(Canary="web-3", **drill)[1]["Hurts"] == CHOSEN
    assert fleet.request(Canary="web-1", **drill)[0] == 409
    assert fleet.request(Canary="web-1", Group="jobs", **drill)[1]["Hurts"] == "jobs@web-1:app"


def test_the_rollout_aborts_if_the_canary_dies(fleet: Fleet) -> None:
    canary = fleet.start("web-1", "web-3")
    id_ = fleet.begin(Canary="web-3")
    fleet.advance(2)
    canary.is_silent = True
    assert (fleet.until(id_)["State"], fleet.canaries()) == ("withdrawn", {"web-3"})


@pytest.mark.parametrize(("returns", "canaries"), [(True, {"web-3"}), (False, {"web-1", "web-3"})])
def test_a_stopped_canary_is_only_replaced_if_it_does_not_return(
    fleet: Fleet, returns: bool, canaries: set[str]
) -> None:
    canary = fleet.start("web-1", "web-3")
    id_ = fleet.begin(Canary="web-3")
    fleet.advance(2)
    canary.fields["Stopped"] = True
    fleet.stop(canary)
    fleet.advance(int(RETURN_SECONDS) - 5)
    assert fleet.canaries() == {"web-3"}
    if returns:
        fleet.start("web-3")
    assert (fleet.until(id_)["State"], fleet.canaries()) == ("done", canaries)


def test_an_idempotency_key_cannot_be_reused_for_another_canary(fleet: Fleet) -> None:
    fleet.start("web-1", "web-3")
    request = partial(fleet.request, Steps=["1"], Idempotency_Key="k")
    first = request(Canary="web-3")
    assert (first[0], request(Canary="web-3")) == (200, first)
    assert request(Canary="web-1")[0] >= 400
