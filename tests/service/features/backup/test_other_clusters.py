"""Restoring another cluster's snapshot neither reuses its indexes nor exposes its data."""

import itertools
import json
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from service.domain.codec import encode, stamp
from service.domain.commands import RestoreCommit, SwitchAcl
from service.features.backup import restore
from service.ipc.protocol import Configured
from service.store import index_offset
from tests.support.acl_admin import ACL_ENABLED, AclAdmin

SNAPSHOT = "/v1/snapshot"
CONSUL_WITH_ACLS = Path(__file__).with_name("consul-1.8.7-acl.tgz").read_bytes()
MODES = ("off", "allow", "deny")


@pytest.fixture
def new_cluster(make_worker: Callable[..., Any]) -> Iterator[Callable[..., Any]]:
    """Make workers of separate clusters. Each restore happens a minute after the previous one."""
    numbers = itertools.count()

    def make(**settings: Any) -> Any:
        worker, cluster_id = make_worker(**settings), f"cluster-{next(numbers)}"
        worker.agent.update_state(cluster_id=cluster_id)
        worker.until(lambda: worker.client.node_state.cluster_id == cluster_id)
        return worker

    with mock.patch.object(index_offset, "time") as time:
        time.time_ns.side_effect = itertools.count(1_800_000_000 * 10**9, 60 * 10**9)
        yield make


def save(worker: Any, format_: str = "kvorum") -> bytes:
    return bytes(worker.call("GET", f"{SNAPSHOT}?format={format_}").body)


@pytest.mark.parametrize("format_", ["kvorum", "consul"])
def test_indexes_rise_whichever_backup_the_next_cluster_restores(
    new_cluster: Callable[..., Any], format_: str
) -> None:
    """The targets already have keys, and the newer backup is restored after the older one."""
    first = new_cluster()
    older = save(first, format_)
    first.put("a")
    newer = save(first, format_)
    highest = max(first.put("a", b"%d" % number) for number in range(20))
    for backup in (older, newer, newer):
        cluster = new_cluster()
        cluster.put("own")
        assert cluster.call("PUT", SNAPSHOT, backup).status == 200
        assert highest < cluster.put("a", b"new") < 10**15
        highest = cluster.put("a", b"newer")


def test_a_cluster_that_restores_its_own_backup_keeps_counting(
    new_cluster: Callable[..., Any],
) -> None:
    cluster = new_cluster()
    backup, before = save(cluster), cluster.put("a")
    assert cluster.call("PUT", SNAPSHOT, backup).status == 200
    assert before < cluster.put("a", b"new") < before + 10


def test_skipped_indexes_are_not_part_of_the_history(new_cluster: Callable[..., Any]) -> None:
    """That remains true in the next backup."""
    source = new_cluster()
    saved, backup, lost = source.put("a", b"1"), save(source), source.put("a", b"2")
    for restores in (1, 2):
        cluster = new_cluster()
        assert cluster.call("PUT", SNAPSHOT, backup).status == 200
        assert cluster.call("GET", f"/v1/kv/a?raw&at={saved}").body == b"1"
        assert cluster.call("GET", f"/v1/kv/a?raw&at={lost}").status == 410
        log = cluster.call("GET", "/v1/changes").body
        assert log.count(b'"restored a snapshot"') == restores
        backup = save(cluster)


def test_an_interrupted_restore_changes_nothing_and_its_retry_skips_ahead(
    new_cluster: Callable[..., Any],
) -> None:
    source, cluster = new_cluster(), new_cluster()
    backup = save(source)
    highest = max(source.put("a", b"%d" % number) for number in range(20))
    cluster.put("own")

    def die_at_commit(command: Any) -> bytes:
        if isinstance(command, RestoreCommit):
            raise restore.RequestRejected("interrupted")
        return encode(command)

    with mock.patch.object(restore, "encode", die_at_commit):
        assert cluster.call("PUT", SNAPSHOT, backup).status == 500
    assert cluster.call("GET", "/v1/kv/own").status == 200
    assert cluster.call("PUT", SNAPSHOT, backup).status == 200
    assert cluster.put("a") > highest


def in_mode(new_cluster: Callable[..., Any], mode: str, **settings: str) -> AclAdmin:
    """Return a cluster that has tokens, and whose stored ACL mode is ``mode``."""
    admin = AclAdmin(new_cluster(**ACL_ENABLED, **settings))
    admin.worker.agent.apply(stamp(encode(SwitchAcl(mode != "off", mode == "deny")), 1))
    return admin


def enforce(admin: AclAdmin, mode: str) -> None:
    policy = "deny" if mode == "deny" else "allow"
    settings = {"acl_enabled": mode != "off", "acl_default_policy": policy}
    admin.worker.client.on_configured(Configured(settings))


def test_a_snapshot_records_settings_that_are_ahead_of_the_mode(
    new_cluster: Callable[..., Any],
) -> None:
    backup = in_mode(new_cluster, "off").call("GET", SNAPSHOT).body
    assert new_cluster().call("PUT", SNAPSHOT, backup).status == 409


@pytest.mark.parametrize(("saved", "target"), [*itertools.product(MODES, MODES)])
def test_a_restore_needs_a_mode_as_strict_as_the_snapshots(
    new_cluster: Callable[..., Any], saved: str, target: str
) -> None:
    """It's not enough that the restoring node itself denies by default, as this one does."""
    source, cluster = in_mode(new_cluster, saved), in_mode(new_cluster, target)
    enforce(source, saved)
    source.put("/v1/kv/secret", b"v")
    backup = source.call("GET", SNAPSHOT).body
    status, text = cluster.put(SNAPSHOT, backup)
    if MODES.index(target) < MODES.index(saved):
        assert (status, cluster.get("/v1/kv/secret")[0]) == (409, 404)
        assert ("--default-policy allow" in text) == (saved == "allow")
        status, _ = cluster.put(f"{SNAPSHOT}?unprotected=true", backup)
    assert status == 200
    assert json.loads(cluster.get("/v1/kv/secret", source.secret)[1])


def test_a_snapshot_without_its_rules_or_mode_needs_a_cluster_that_denies(
    new_cluster: Callable[..., Any],
) -> None:
    source = in_mode(new_cluster, "allow", acl_secrets="hashed")
    enforce(source, "allow")
    without_rules = source.call("GET", SNAPSHOT).body
    assert source.put(SNAPSHOT, without_rules)[0] == 200
    for backup in (without_rules, CONSUL_WITH_ACLS):
        assert [in_mode(new_cluster, mode).put(SNAPSHOT, backup)[0] for mode in MODES] == [
            409,
            409,
            200,
        ]
