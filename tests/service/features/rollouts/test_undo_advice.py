"""An undo says what it left out, and the advice in its refusals works as printed."""

import io
import re
import shlex
import sys
import time
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from kvorum import Client
from kvorum.cli.changes import rollout_progress
from kvorum.cli.main import run
from service.domain.commands import KvExpiring, KvPut
from service.domain.origin import Origin
from service.features.history.deadlines import TTL_MARK
from tests.service.features.history.test_deadlines import (
    HOUR_MS,
    KEY,
    PROTECT,
    apply,
    expiring,
    read,
)
from tests.service.features.history.test_safety import load, store
from tests.service.features.rollouts.test_exact_undo import promote
from tests.support.command_line import CommandLine
from tests.support.simulated_fleet import Fleet


@pytest.fixture
def cli(fleet: Fleet, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> CommandLine:
    """Return a CLI that advances the fleet while it follows a rollout."""
    monkeypatch.setattr(rollout_progress, "_pause", lambda: fleet.advance(1))
    return CommandLine(fleet.worker, tmp_path, monkeypatch)


def advised(pattern: str, output: str) -> str:
    """Return the arguments of the suggested command that matches ``pattern``."""
    match = re.search(f"kvorum ({pattern})", output)
    assert match, output
    return match[1]


@pytest.mark.parametrize("is_at_once", [False, True])
def test_the_advice_for_a_ttl_on_a_protected_key_restores_the_other_keys(
    fleet: Fleet, cli: CommandLine, *, is_at_once: bool
) -> None:
    index = apply(fleet.worker, expiring(b"on", 2))
    apply(fleet.worker, KvPut(KEY, b"off"), KvPut(b"app/size", b"2"), PROTECT)
    fleet.start("web")
    refusal = cli.run("rollback", "app/", "--to", index, "--yes")
    if is_at_once:
        assert "adding a --set or --delete for each other key" in refusal
        command = advised("apply .*", refusal).replace("VALUE", "on") + " --set size=20"
    else:
        command = advised(r"rollback [^.]*", refusal).replace("KEY", "app/size")
    assert not cli.run(*shlex.split(command.replace("INDEX", str(index))), "--yes")
    assert (fleet.value(), read(fleet.worker)) == (b"20", (b"on" if is_at_once else b"off", None))


@pytest.mark.usefixtures("cli")
def test_an_abort_names_the_keys_that_it_deleted_because_they_expired(
    fleet: Fleet, capsys: Any
) -> None:
    apply(fleet.worker, KvExpiring(KvPut(KEY, b"on"), 1_000), hours_ago=1)
    fleet.start("web")
    start = partial(fleet.request, {"app/banner": b"off", "app/size": b"2"}, Steps=["1"])
    id_ = start(Idempotency_Key="deploy")[1]["ID"]
    fleet.until(id_, "confirming")
    remark = "revert left 'app/banner' deleted, because the old TTL had ended"
    for verb in ("abort", "show"):
        run(["rollout", verb, id_])
        assert remark in capsys.readouterr().out
    assert remark in fleet.call("GET", "/v1/rollouts")[1]["Rollouts"][0]["Summary"]
    assert remark in start(Idempotency_Key="deploy")[1]["Summary"]
    assert remark in fleet.get_rollout(id_)["Reason"]  # which the web UI shows
    assert (fleet.value("app/banner"), fleet.value()) == (None, b"20")


def test_an_abort_does_not_name_a_key_that_expires_after_it_was_restored(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    fleet.apply(expiring(b"on"))
    id_ = promote(fleet, {"app/banner": b"off"})
    assert fleet.call("POST", f"/v1/rollouts/{id_}/abort")[0] == 200
    later_ns = time.time_ns() + 2 * HOUR_MS * 10**6
    monkeypatch.setattr(time, "time_ns", lambda: later_ns)
    assert fleet.get_rollout(id_)["Summary"].endswith("The change was reverted.")


@pytest.mark.parametrize("initial_level", [8])
def test_the_advice_for_an_unknown_ttl_keeps_the_flags(
    fleet: Fleet, cli: CommandLine, monkeypatch: pytest.MonkeyPatch, capsysbinary: Any
) -> None:
    put = KvPut(KEY, b"on", flags=7, origin=Origin(address="10.0.0.1" + TTL_MARK))
    index = apply(fleet.worker, KvExpiring(put, 2 * HOUR_MS), KvPut(KEY, b"off"))
    fleet.worker.raise_level()
    pipeline = advised(r"kv get [^)]*", cli.run("revert", index, "--yes"))
    assert not cli.run("revert", index, "--force", "--yes")
    get, write = map(shlex.split, pipeline.replace("TTL", "2h").split("| kvorum"))
    assert not run(get)
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(capsysbinary.readouterr().out)))
    assert not run(write)
    entry = Client().get("app/banner")
    assert entry
    assert (entry.value, entry.flags, bool(entry.expires)) == (b"on", 7, True)


@pytest.mark.parametrize("is_protected", [False, True])
@pytest.mark.parametrize("keeps_later_item", [False, True])
def test_the_advice_undoes_an_unconfirmed_append_that_has_a_later_item(
    fleet: Fleet, cli: CommandLine, *, keeps_later_item: bool, is_protected: bool
) -> None:
    store(fleet.worker, "u: [a]\nsize: 20")
    id_ = promote(fleet, {"app/u/1": b"b"})
    fleet.put("app/u/2", b"c")
    assert fleet.until(id_)["State"] == "unconfirmed"
    if is_protected:
        fleet.apply(PROTECT)
    assert "apply a file with the whole corrected list" in cli.run("rollout", "show", id_, "--wait")
    refusal = cli.run("revert", Client().rollout(id_).index, "--yes")
    if keeps_later_item:
        (path := cli.folder / "list.yaml").write_text("u: [a, c]")
        command = advised(r"apply FILE [^)]*", refusal).replace("FILE", str(path))
    else:
        command = advised("rollback .*", refusal)
    assert not cli.run(*shlex.split(command), "--yes")
    assert load(fleet.worker) == {"size": 20, "u": ["a", "c"] if keeps_later_item else ["a"]}
