"""Which processes may restart, according to the reports on all nodes."""

import itertools
import random
from types import SimpleNamespace
from typing import Any

import gevent
import pytest

from service.features.instances import batches, queries
from tests.support.acl_admin import MAY_REPORT, AclAdmin
from tests.support.reporting import Agents

FAILING = {"Check": {"Failing": True}}
CRASHED: dict[str, Any] = {"Crash": "exit code 1", "Failure": {"Seconds": 0, "Index": 2, "Good": 1}}
STOPPED: dict[str, Any] = {"Goodbye": True, "Stopped": True}
_SEQUENCE = itertools.count(1)


def ask(agents: Agents, name: str, turn: str, node: int = 0, **fields: Any) -> int:
    """Report a state to a node, and return the number of batches that are ahead."""
    agents.at = agents.nodes[node]
    status, receipt = agents.send(name, next(_SEQUENCE), Turn=turn, WantsPlace=True, **fields)
    assert status == 200, receipt
    return int(receipt["Ahead"])


def queue(agents: Agents, names: str, **fields: Any) -> list[int]:
    """Have each process join the queue through a different node, and return their places."""
    places = [
        ask(agents, name, "waiting", ord(name) % 3, **fields)
        for name in itertools.chain(*[names] * 2)
    ]
    return places[len(names) :]


@pytest.mark.parametrize(
    ("names", "places"),
    [
        ("a", [0]),
        ("abc", [0, 1, 2]),
        ("abcdefg", [*range(7)]),
        ("abcdefgh", [0, 0, 1, 1, 2, 2, 3, 3]),
    ],
)
def test_a_batch_is_a_quarter_of_the_group_and_at_least_one(
    agents: Agents, names: str, places: list[int]
) -> None:
    assert queue(agents, names) == places


def test_a_turn_lasts_until_the_process_is_ready_finishes_or_is_lost(agents: Agents) -> None:
    assert queue(agents, "abcd") == [0, 1, 2, 3]
    assert (ask(agents, "a", "restarting"), queue(agents, "bcd")) == (0, [1, 2, 3])
    ask(agents, "a", "idle")
    assert (ask(agents, "b", "restarting"), queue(agents, "cd")) == (0, [1, 2])
    ask(agents, "b", "restarting", Goodbye=True)
    assert (ask(agents, "c", "restarting"), queue(agents, "d")) == (0, [1])
    agents.wait(30)
    assert queue(agents, "d") == [0]


def test_a_process_that_crashes_with_a_change_delays_the_next_batch(agents: Agents) -> None:
    """A crash at any other time doesn't, and neither does a canary's or a crash loop."""
    ask(agents, "d", "idle", 1)
    agents.wait(1)
    ask(agents, "canary", "restarting", **CRASHED, Trial={"Rollout": "7"})
    ask(agents, "a", "waiting", **CRASHED)
    ask(agents, "loop", "restarting", Crash="exit code 1", Failure={"Seconds": 0, "Index": 2})
    assert queue(agents, "c") == [0]
    agents.wait(1)
    ask(agents, "b", "restarting", **CRASHED)
    agents.wait(29)
    assert queue(agents, "cd") == [1, 2]
    agents.wait(1)
    assert queue(agents, "cd") == [0, 1]


@pytest.mark.parametrize("turn", ["claiming", "restarting"])
def test_a_process_that_is_stopped_in_its_turn_keeps_it_for_its_replacement(
    agents: Agents, turn: str
) -> None:
    """Otherwise, a deploy would take down both of two instances."""
    ask(agents, "a", turn, 1)
    assert queue(agents, "b") == [1]
    agents.wait(1)
    ask(agents, "a", turn, 1, **STOPPED)
    agents.wait(29)
    assert queue(agents, "b") == [1]
    ask(agents, "replacement", "restarting")
    agents.wait(1)
    assert queue(agents, "b") == [1]
    ask(agents, "replacement", "idle")
    assert queue(agents, "b") == [0]


def test_a_lone_process_does_not_wait_for_its_killed_predecessor(agents: Agents) -> None:
    ask(agents, "old", "restarting", Name="web")
    agents.wait(1)
    assert ask(agents, "new", "waiting", Name="web") == 0


def test_a_process_that_is_stopped_while_it_waits_delays_nobody(agents: Agents) -> None:
    assert queue(agents, "ab") == [0, 1]
    agents.wait(1)
    ask(agents, "a", "waiting", **STOPPED)
    assert queue(agents, "b") == [0]


@pytest.mark.parametrize("end", [CRASHED, STOPPED])
def test_a_process_does_not_wait_for_the_one_that_it_replaced(
    agents: Agents, end: dict[str, Any]
) -> None:
    ask(agents, "old", "restarting", **end)
    agents.wait(1)
    assert (ask(agents, "new", "waiting"), ask(agents, "new", "claiming")) == (0, 0)


def test_a_canary_waits_for_the_current_turn_only(agents: Agents) -> None:
    ask(agents, "a", "restarting", Index=2)
    assert ask(agents, "z", "waiting", Index=2, GoesFirst=True) == 1
    assert queue(agents, "bc", Index=1) == [2, 3]
    ask(agents, "a", "idle", Index=2)
    assert ask(agents, "b", "claiming", Index=1) == 1
    assert queue(agents, "b", Index=1) == [1]
    assert ask(agents, "z", "claiming", Index=2, GoesFirst=True) == 0


def test_processes_that_are_already_down_do_not_wait_for_each_other(agents: Agents) -> None:
    """A fleet that hangs during startup gets the fix at once."""
    assert [ask(agents, name, "restarting") for name in "abcabc"] == [0] * 6
    assert ask(agents, "d", "claiming") == 1


def test_a_large_fleet_is_surveyed_less_often(
    agents: Agents, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(queries, "_TURN_REPORTS_PER_SECOND", 10)
    for name in "ab":
        agents.report(name)
    pauses: list[float] = []
    monkeypatch.setattr(batches, "gevent", SimpleNamespace(spawn=gevent.spawn, sleep=pauses.append))
    ask(agents, "c", "waiting")
    assert 0.3 <= max(pauses) <= 0.45


def test_a_large_fleet_reuses_a_recent_survey_except_to_claim_a_turn(
    agents: Agents, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = SimpleNamespace(monotonic=lambda: 100.0)
    monkeypatch.setattr(queries, "time", clock)
    monkeypatch.setattr(queries, "_TURN_REPORTS_PER_SECOND", 10)
    assert queue(agents, "bc") == [0, 1]
    agents.send("a", Turn="restarting")
    assert (ask(agents, "b", "waiting"), ask(agents, "b", "claiming")) == (0, 1)
    assert ask(agents, "c", "waiting") == 1
    agents.send("a", 2, Turn="idle")
    agents.send("b", next(_SEQUENCE), Turn="idle")
    assert ask(agents, "c", "waiting") == 1
    clock.monotonic = lambda: 101.0
    assert ask(agents, "c", "waiting") == 0


def test_two_processes_cannot_both_claim_the_last_turn(agents: Agents) -> None:
    """The one that joined the queue later sorts first, so both are told that they're next."""
    ask(agents, "a", "idle")
    assert (ask(agents, "b", "waiting", 1), ask(agents, "a", "waiting", 2)) == (0, 0)
    assert (ask(agents, "b", "claiming", 1), ask(agents, "a", "claiming", 2)) == (0, 1)


def test_a_process_cannot_keep_its_turn_for_a_second_change_while_others_wait(
    agents: Agents,
) -> None:
    assert ask(agents, "a", "restarting", Index=2) == 0
    assert queue(agents, "b", Index=1) == [1]
    assert ask(agents, "a", "restarting", Index=2) == 1
    assert (ask(agents, "a", "waiting", Index=2), queue(agents, "b", Index=1)) == (1, [0])


def test_only_healthy_processes_that_take_turns_count_toward_the_batch(agents: Agents) -> None:
    """Otherwise, the last two that are serving would restart together."""
    for number in range(6):
        ask(agents, f"failing-{number}", "idle", **FAILING)
        agents.report(f"older-{number}", Restarts=True)
        ask(agents, f"other-{number}", "restarting", Group="other")
    assert queue(agents, "ab") == [0, 1]


def test_healthy_processes_wait_one_batch_for_all_the_unhealthy_ones(agents: Agents) -> None:
    for number in range(10):
        ask(agents, f"failing-{number}", "restarting", **FAILING)
        ask(agents, f"a-failing-{number}", "waiting", **FAILING)
    assert queue(agents, "bc") == [1, 2]


def test_an_unreachable_node_blocks_nobody(agents: Agents) -> None:
    ask(agents, "a", "restarting", 1)
    agents.nodes[1].condition = "paused"
    agents.at = agents.nodes[0]
    receipt = agents.send("b", Turn="waiting", WantsPlace=True)[1]
    assert (receipt["Ahead"], receipt["Unreachable"]) == (0, 1)


def test_a_token_that_cannot_report_cannot_hold_a_turn(guarded: Agents, acl: AclAdmin) -> None:
    read = 'key_prefix "app/" { policy = "read" }'
    guarded.token = acl.token(read)["SecretID"]
    assert guarded.send("laptop", Turn="restarting", WantsPlace=True)[0] == 403
    guarded.token = acl.token(read + MAY_REPORT, "app")["SecretID"]
    assert queue(guarded, "a") == [0]


def test_the_instance_list_says_why_a_process_is_behind(agents: Agents) -> None:
    index = agents.put("app/a")
    agents.put("app/b")
    ask(agents, "a", "waiting", Index=index)
    (instance,) = agents.listed()["Clients"]
    assert (instance["State"], "turn" in instance["Note"]) == ("behind", True)


@pytest.mark.gate
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("reports_per_second", [1000, 10], ids=["small fleet", "large fleet"])
def test_any_interleaving_restarts_every_process_one_batch_at_a_time(
    agents: Agents, seed: int, reports_per_second: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Processes hear of the change, ask, claim, and finish in random order."""
    ticks = itertools.count(step=0.1)
    monkeypatch.setattr(queries, "time", SimpleNamespace(monotonic=lambda: next(ticks)))
    monkeypatch.setattr(queries, "_TURN_REPORTS_PER_SECOND", reports_per_second)
    monkeypatch.setattr(batches, "gevent", SimpleNamespace(spawn=gevent.spawn, sleep=bool))
    rng = random.Random(seed)
    steps = {f"web-{number}": "unaware" for number in range(9)}
    for name in steps:
        ask(agents, name, "idle")
    for _ in range(2000):
        if not steps:
            break
        name = rng.choice(list(steps))
        node = rng.randrange(3)
        if steps[name] == "down":
            ask(agents, name, "idle", node, Index=1)
            del steps[name]
        elif steps[name] == "next":
            steps[name] = "waiting" if ask(agents, name, "claiming", node) else "down"
        else:
            steps[name] = "waiting" if ask(agents, name, "waiting", node) else "next"
        assert list(steps.values()).count("down") <= 2
    assert not steps
