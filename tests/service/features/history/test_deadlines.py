"""The history records TTLs, and an undo restores them, including across the upgrade to level 9."""

import io
import json
import time
from pathlib import Path
from typing import Any

import pytest

from kvorum import Client
from kvorum.cli.main import run
from service.api import writes
from service.domain import codec
from service.domain.commands import Command, ExpireKeys, KvDeleteTree, KvExpiring, KvPut
from service.domain.history import Purge, Revert
from service.domain.origin import Origin
from service.domain.rollouts import RolloutPolicy, SetProtection
from service.features.backup.restore import rehearse
from service.features.history.deadlines import TTL_MARK
from tests.service.features.history.test_routes import post
from tests.service.features.history.test_safety import load, revert, store
from tests.support.api_worker import Worker
from tests.support.command_line import CommandLine

KEY = b"app/banner"
HOUR_MS = 3_600_000
PROTECT = SetProtection(b"app/", RolloutPolicy(["1"], 1_000, 1_000))
before_level_9 = pytest.mark.parametrize("initial_level", [8])


def apply(worker: Worker, *commands: Command, hours_ago: int = 0) -> int:
    """Apply commands, and return the last one's index."""
    for command in commands:
        stamp_ms = time.time_ns() // 10**6 - hours_ago * HOUR_MS
        worker.agent.apply(codec.stamp(codec.encode(command), stamp_ms))
    return worker.agent.machine.applied_index


def expiring(value: bytes, hours: int = 1, address: str = "") -> KvExpiring:
    return KvExpiring(KvPut(KEY, value, origin=Origin(address=address)), hours * HOUR_MS)


def marked(value: bytes) -> KvExpiring:
    """Return a write with a TTL, as release 3.0 proposed it."""
    return expiring(value, address="10.0.0.1" + TTL_MARK)


def read(worker: Worker) -> tuple[bytes, str | None]:
    """Return the key's value and expiration time."""
    reply = worker.call("GET", "/v1/kv/app/banner?raw")
    return reply.body, reply.headers.get("X-Kvorum-Expires")


def get(worker: Worker, path: str) -> Any:
    return json.loads(worker.call("GET", f"/v1/{path}").body)


def check_backup(worker: Worker) -> None:
    rehearse(io.BytesIO(worker.call("GET", "/v1/snapshot?format=kvorum").body).read)


def test_only_a_renewal_stays_out_of_the_history(worker: Worker) -> None:
    apply(worker, KvPut(KEY, b"on"), expiring(b"on", 2), expiring(b"on", 3))
    renewed = read(worker)[1]
    apply(worker, expiring(b"on", 1))
    shortened = read(worker)[1]
    apply(worker, KvPut(KEY, b"on"))
    revisions = get(worker, "history/app/banner")["revisions"]
    assert [revision.get("Expires") for revision in revisions] == [None, shortened, renewed, None]
    (diff,) = get(worker, "changes")["changes"][1]["Keys"]
    assert (diff["OldExpires"], diff["NewExpires"]) == (renewed, shortened)


def test_an_undo_names_the_expired_values_that_it_leaves_out(worker: Worker) -> None:
    before = apply(worker, expiring(b"on"), hours_ago=2)
    index = apply(worker, KvPut(KEY, b"off"), hours_ago=2)
    plan = post(worker, "/v1/rollback", {"Prefix": "app/", "To": before, "DryRun": True})[1]
    done = post(worker, "/v1/revert", {"Index": index, "Force": True})[1]
    assert [(it["Count"], it["Expired"]) for it in (plan, done)] == [(1, ["app/banner"])] * 2
    assert worker.call("GET", "/v1/kv/app/banner").status == 404


def test_the_cli_and_client_show_ttls(
    worker: Worker, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Any
) -> None:
    CommandLine(worker, tmp_path, monkeypatch)

    def output(*arguments: object, code: int = 0) -> str:
        assert (run(list(map(str, arguments))) or 0) == code
        return "".join(capsys.readouterr())

    apply(worker, expiring(b"on"), hours_ago=2)
    expiration = apply(worker, ExpireKeys(2**42))
    for options in ([], ["--force"]):
        said = output("revert", expiration, *options, code=1)
        assert "'app/banner' can't be restored, because the old TTL" in said
    assert Client().revert(expiration).expired == ["app/banner"]
    Client().put("app/banner", "later")
    Client().delete("app/banner")
    said = output("revert", expiration, code=1)
    assert ("kvorum history KEY" in said, "already reverted" in said) == (True, False)
    assert '"on"' in output("history", "app/banner")
    index = apply(worker, expiring(b"on"), KvPut(KEY, b"on"))
    for command in (["log"], ["history", "app/banner"]):
        assert '"on" -> "on" (no longer expires)' in output(*command)
    assert "OldExpires" in json.loads(output("log", "-o", "json"))[0]["Keys"][0]
    preview = output("revert", index, "--yes")
    assert ('"on" -> "on" (expires 2' in preview, "just now))" in preview) == (True, False)
    assert next(Client().history("app/banner")).expires == Client().get("app/banner").expires  # type: ignore[union-attr]  # it exists


@pytest.mark.parametrize("change", [KvPut(KEY, b"off"), KvDeleteTree(b"app/")])
def test_repeating_a_revert_that_left_out_an_expired_value_succeeds(
    worker: Worker, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, change: Command
) -> None:
    cli = CommandLine(worker, tmp_path, monkeypatch)
    index = apply(worker, KvPut(b"app/size", b"1"), expiring(b"on"), change, hours_ago=2)
    assert [cli.run("revert", index, "--yes") for _ in range(2)] == ["", ""]


def test_a_protected_key_does_not_get_a_ttl(worker: Worker) -> None:
    index = apply(worker, expiring(b"on"), KvPut(KEY, b"off"))
    apply(worker, PROTECT)
    body = {"Index": index, "Emergency": True}
    status, problem = post(worker, "/v1/revert", body, X_Change_Reason="test")
    assert (status, read(worker)) == (409, (b"off", None))
    assert problem["detail"].endswith("kvorum apply --prefix app/ --set banner=VALUE")


def test_protection_covers_an_old_value_that_is_both_purged_and_expired(worker: Worker) -> None:
    """Rolling back would delete the key, since it doesn't need the value."""
    before = apply(worker, expiring(b"on"), hours_ago=2)
    apply(worker, KvPut(KEY, b"off"), Purge(KEY), PROTECT, hours_ago=2)
    status, _ = post(worker, "/v1/rollback", {"Prefix": "app/", "To": before, "Force": True})
    assert (status, read(worker)) == (409, (b"off", None))


@before_level_9
@pytest.mark.parametrize("is_upgraded", [False, True])
@pytest.mark.parametrize(
    ("first", "second", "error"),
    [
        (marked(b"on"), KvPut(KEY, b"off"), "needs-force"),
        (expiring(b"on"), expiring(b"off"), "needs-force"),
        (KvPut(KEY, b"on"), KvPut(KEY, b"off"), None),
    ],
)
def test_an_old_value_that_may_have_had_a_ttl_needs_force(
    worker: Worker, first: Command, second: Command, error: str | None, *, is_upgraded: bool
) -> None:
    index = apply(worker, first, second)
    if is_upgraded:
        worker.raise_level()
    assert "TTL" not in get(worker, "changes")["changes"][1]["Address"]
    rollback = {"Prefix": "app/", "To": index - 1, "DryRun": True}
    assert post(worker, "/v1/rollback", rollback)[0] == (409 if error else 200)
    assert revert(worker, index) == error
    for _ in range(2):  # the second one has nothing to write
        assert revert(worker, index, Force=True) is None
    assert read(worker) == (b"on", None)
    check_backup(worker)


@before_level_9
@pytest.mark.parametrize("is_upgraded", [False, True])
def test_a_key_that_expired_at_level_8_is_not_revived_silently(
    worker: Worker, *, is_upgraded: bool
) -> None:
    edit = apply(worker, expiring(b"on"), expiring(b"off"), hours_ago=2)
    expiration = apply(worker, ExpireKeys(2**42))
    if is_upgraded:
        worker.raise_level()
    assert revert(worker, edit) == "needs-force"
    assert revert(worker, expiration) == (None if is_upgraded else "needs-force")
    assert worker.call("GET", "/v1/kv/app/banner").status == 404


@before_level_9
def test_lists_are_checked_before_level_9(worker: Worker) -> None:
    _, index, _ = (store(worker, f"u: {items}") for items in ("[a]", "[a, b]", "[a, b, c]"))
    assert revert(worker, index, Force=True) == "items-moved"


def test_a_revert_has_the_same_retry_digest_as_in_release_3_0() -> None:
    assert (
        writes._digest(Revert(812, force=True)).hex()
        == "9760a1f8e979fecc1202893bfcbb3e9a0693eecf34bfa8cf5a61fe981de4ccbc"
    )


@pytest.mark.parametrize(
    ("now", "item", "status"),
    [
        ("[a]", 2, 409),
        ("[a, b, c, d, e]", 3, 409),
        ("[a, b]", 2, 200),
        (None, 2, 409),
        (None, 0, 200),
    ],
)
def test_rolling_back_one_item_does_not_leave_a_gap(
    worker: Worker, now: str | None, item: int, status: int
) -> None:
    index = store(worker, "u: [a, b, c]")
    seen = store(worker, f"u: {now}" if now else "other: 1")
    before = load(worker)
    body = {"Key": f"app/u/{item}", "To": index, "Seen": seen}
    assert post(worker, "/v1/rollback", body)[0] == status
    assert (load(worker) == before) == (status == 409)
