"""Memory use stays bounded with long key names, long lists, and queued requests."""

import tracemalloc
from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import Mock

import pytest

from service.api import quotas
from service.domain.commands import KvPut
from service.features.history import undo
from service.features.instances import table
from service.features.instances.model import Process, Report
from service.features.rollouts import audience, plan, rows
from service.features.rollouts.routes import body
from service.features.schemas import checking
from tests.support.acl_admin import AclAdmin
from tests.support.simulated_fleet import Fleet

WIDE = "\N{GRINNING FACE}" + "k" * 50_000


@contextmanager
def memory_below(limit: int) -> Iterator[None]:
    """Fail if the block's peak allocation exceeds the limit."""
    tracemalloc.start()
    try:
        yield
        assert tracemalloc.get_traced_memory()[1] < limit
    finally:
        tracemalloc.stop()


def store_long_names(fleet: Fleet, folder: str) -> None:
    """Store 1 MB of key names that take 4 MB as Python strings."""
    for number in range(20):
        fleet.apply(KvPut(f"{folder}{number}{WIDE}".encode(), b""))


@pytest.mark.gate
def test_leader_uses_bounded_memory_for_long_key_names(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each nested prefix covers all the keys."""
    monkeypatch.setattr(audience, "NAMES_MAX", 1_000)
    store_long_names(fleet, "own/a/")
    fleet.start("web", prefixes=("app/", "own/", "own/a/"))
    fleet.begin()
    with memory_below(2_000_000):
        fleet.step_driver()


def test_changes_with_too_many_bytes_of_names_are_refused(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The names come from the request, the stored keys and the history."""
    monkeypatch.setattr(body, "NAME_BYTES", 1)
    monkeypatch.setattr(undo, "NAME_BYTES", 1)
    rollback = {"Prefix": "app/", "To": fleet.put("app/a"), "Force": True}
    store_long_names(fleet, "app/")
    for status, problem in (
        fleet.request({f"app/{WIDE}": b""}),
        fleet.request({"app/a": b""}, Prune=True, DryRun=True),
        fleet.call("POST", "/v1/rollback", rollback),
    ):
        assert (status, problem["detail"][:12]) == (413, "the names of")


def test_schema_check_limits_key_names_by_their_size_in_memory(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Their encoded size is below the limit."""
    monkeypatch.setattr(checking, "BYTES_MAX", 2_000_000)
    store_long_names(fleet, "app/")
    assert checking.TOO_LARGE in str(fleet.call("PUT", "/v1/schema/app/", {}))


def test_size_of_a_client_report_accounts_for_wide_characters() -> None:
    """One emoji makes each character of a prefix need four bytes."""
    process = Process("", "process1", "", 0, 0, Report("web", (WIDE,), 1))
    assert table._size(process) > 4 * len(WIDE)


def test_a_body_with_too_many_items_is_refused(fleet: Fleet) -> None:
    """Commas inside strings aren't counted."""
    assert fleet.request({"app/\\": b""}, Steps=[1] * 100_001)[0] == 413
    assert fleet.request({f'app/"{name}' + "," * 60_000: b"" for name in "ab"})[0] == 200


def test_worker_loads_trial_values_only_for_instances_in_the_trial(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The others report while the first is the canary. A worker checks its lists only once."""
    fleet.start("web-1")
    fleet.begin()
    fleet.start("web-2")
    monkeypatch.setattr(rows, "candidate", load := Mock(wraps=rows.candidate))
    fleet.start("web-3")
    load.assert_not_called()


def test_dry_run_gets_409_if_the_rollouts_it_conflicts_with_are_too_large_to_load(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A single rollout's values always fit."""
    monkeypatch.setattr(plan, "SUPERSEDED_BYTES_MAX", 1)
    for folder, status in (("app/x/", 200), ("app/y/", 409)):
        fleet.start("web", prefixes=(folder,))
        fleet.request({f"{folder}a": b"1"}, Prefix=folder, Steps=["1"])
        assert fleet.request({"app/a": b""}, Prune=True, DryRun=True)[0] == status


def test_a_waiting_request_holds_no_schema_and_no_decoded_body(
    guarded: Fleet, acl: AclAdmin, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Decoding the body or reading the schema would produce a different status."""
    token = acl.token('key_prefix "app/" { policy = "write" }')
    guarded.call("PUT", "/v1/schema/app/", {})
    monkeypatch.setattr(quotas, "WAIT_SECONDS_MAX", 0)
    monkeypatch.delattr(checking.BoundSchemas, "read")
    for kind, method, path in (
        ("schema checks", "PUT", "/v1/kv/app/a"),
        ("schema checks", "POST", "/v1/schemas/check"),
        ("plans", "POST", "/v1/rollouts"),
        ("undos", "POST", "/v1/revert"),
        ("undos", "POST", "/v1/rollback"),
    ):
        with quotas.token_lock(token["AccessorID"], kind):
            reply = guarded.worker.call(method, path, b"?", X_Consul_Token=token["SecretID"])
        assert reply.status == 429, path
