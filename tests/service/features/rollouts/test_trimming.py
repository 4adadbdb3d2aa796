"""Trimming the history can't prevent a rollout's revert, or hide the outcome of a recent one."""

from collections.abc import Callable
from functools import partial

import pytest

from service.domain import codec
from service.domain.commands import KvDelete
from service.domain.history import Purge, SetRetention, TrimHistory
from service.features.history import pins, retention
from service.features.rollouts import rows
from tests.support.history_shares import check_shares
from tests.support.simulated_fleet import Fleet

OLD = {"app/size": b"20", "app/routes": b"r" * 20_000, "app/added": None}
NEW = {"app/size": b"2", "app/routes": None, "app/added": b"1"}
FUTURE_MS = 2**42


def trim(fleet: Fleet, now_ms: int) -> None:
    """Trim the history, and check that it's within its limits and correctly counted."""
    for _ in range(5):
        fleet.worker.agent.apply(codec.stamp(codec.encode(TrimHistory(now_ms)), FUTURE_MS))
    assert not fleet.read(partial(retention.is_due, now_ms))
    fleet.read(check_shares)


def trim_by_age(fleet: Fleet) -> None:
    """Expire the entire history."""
    trim(fleet, FUTURE_MS)


def trim_values(fleet: Fleet) -> None:
    """Leave room for the revisions, but not for the large old value."""
    fleet.apply(SetRetention(bytes_max=10_000))
    trim(fleet, 0)


def trim_everything(fleet: Fleet) -> None:
    """Leave no room at all."""
    fleet.apply(SetRetention(bytes_max=1))
    trim(fleet, 0)


def promote(fleet: Fleet, keys: dict[str, bytes | None] = NEW) -> str:
    """Run a rollout until it's confirming, and return its ID."""
    fleet.put("app/routes", OLD["app/routes"])
    fleet.start("web")
    id_ = fleet.begin(keys=keys)
    assert fleet.until(id_, "confirming")["State"] == "confirming"
    return id_


def stored_values(fleet: Fleet) -> dict[str, bytes | None]:
    """Return the current values of the rollout's keys."""
    return {key: fleet.value(key) for key in OLD}


def pinned_values(fleet: Fleet) -> list[bytes | None]:
    """Return the old value of each pinned revision, ordered by key."""
    query = f"SELECT old FROM {pins.TABLE} ORDER BY key"
    return fleet.read(lambda connection: [old for (old,) in connection.execute(query)])


def abort(fleet: Fleet, id_: str) -> str:
    """Abort a rollout, and return its final state."""
    fleet.call("POST", f"/v1/rollouts/{id_}/abort")
    return fleet.get_rollout(id_)["State"]


@pytest.mark.gate
@pytest.mark.parametrize("initial_level", [7, 8])
@pytest.mark.parametrize("trim_history", [trim_by_age, trim_values, trim_everything])
def test_a_bad_change_is_reverted_after_trimming(
    fleet: Fleet, trim_history: Callable[[Fleet], None], initial_level: int
) -> None:
    """This includes a change that was promoted before an upgrade finished."""
    id_ = promote(fleet)
    if initial_level == 7:
        fleet.worker.raise_level()
    trim_history(fleet)
    fleet.processes[0].fields["Check"] = {"Failing": True}
    assert fleet.until(id_)["State"] == "withdrawn"
    assert stored_values(fleet) == OLD
    assert pinned_values(fleet) == []


@pytest.mark.gate
@pytest.mark.parametrize("initial_level", [7])
@pytest.mark.parametrize("upgrades", [False, True])
@pytest.mark.parametrize("trim_history", [trim_values, trim_everything])
def test_a_change_that_was_trimmed_at_level_7_stays_intact(
    fleet: Fleet, trim_history: Callable[[Fleet], None], upgrades: bool
) -> None:
    """Nodes agree with release 2.0, and don't revert part of the change after the upgrade."""
    id_ = promote(fleet)
    trim_history(fleet)
    if upgrades:
        fleet.worker.raise_level()
    assert abort(fleet, id_) == "unconfirmed"
    assert stored_values(fleet) == NEW


@pytest.mark.gate
def test_a_later_deletion_wins_even_if_it_was_trimmed(fleet: Fleet) -> None:
    """The revert would otherwise bring the key back."""
    id_ = promote(fleet)
    fleet.apply(KvDelete(b"app/size"))
    trim_everything(fleet)
    assert abort(fleet, id_) == "unconfirmed"
    assert stored_values(fleet) == NEW | {"app/size": None}


@pytest.mark.gate
def test_a_trimmed_promotion_is_still_the_current_revision(fleet: Fleet) -> None:
    """A restarted instance reports this revision, which ties its failures to the change."""
    id_ = promote(fleet, {"app/routes": None})
    trim_everything(fleet)
    settings = fleet.call("GET", "/v1/settings?prefix=app/")[1]
    assert settings["Revision"] == fleet.get_rollout(id_)["Index"]


@pytest.mark.gate
def test_a_purge_erases_pinned_values(fleet: Fleet) -> None:
    """The API rejects such a purge, but one can already be in flight when the rollout starts."""
    id_ = promote(fleet)
    fleet.apply(Purge(b"app/routes", tree=False))
    assert pinned_values(fleet) == [None, None, b"20"]
    assert abort(fleet, id_) == "unconfirmed"
    assert stored_values(fleet) == NEW


@pytest.mark.gate
def test_a_restore_unpins_the_change_and_keeps_the_outcome(fleet: Fleet) -> None:
    """The backup has a confirming rollout whose history is gone."""
    id_ = promote(fleet)
    trim_everything(fleet)
    backup = fleet.worker.call("GET", "/v1/snapshot?format=kvorum").body
    assert fleet.worker.call("PUT", "/v1/snapshot", backup).status == 200
    trim_everything(fleet)
    assert fleet.get_rollout(id_)["State"] == "unconfirmed"
    assert pinned_values(fleet) == []


@pytest.mark.gate
def test_only_recent_outcomes_outlast_the_size_limit(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Their proposed values are still trimmed, and the age limit still applies."""
    monkeypatch.setattr(rows, "RECENT_MAX", 2)
    fleet.start("web")
    ids = []
    for _ in range(4):
        ids.insert(0, int(fleet.begin()))
        abort(fleet, str(ids[0]))
        trim_everything(fleet)
        listed = fleet.call("GET", "/v1/rollouts")[1]["Rollouts"]
        assert [int(rollout["ID"]) for rollout in listed] == ids[:2]
        assert fleet.read(partial(rows.candidate, id_=ids[0])) is None
    trim_by_age(fleet)
    assert fleet.call("GET", "/v1/rollouts")[1]["Rollouts"] == []
