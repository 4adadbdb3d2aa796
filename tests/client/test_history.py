"""The history client: watch failures, Consul servers, time parsing, and output escaping."""

import json
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from itertools import islice
from typing import Any

import click
import pytest

from kvorum import (
    Actor,
    Change,
    Client,
    ClientError,
    Content,
    Difference,
    Disconnected,
    Heartbeat,
    HistoryGone,
    PermissionDenied,
)
from kvorum.cli.history import display
from kvorum.cli.history.secrets import Masker
from kvorum.history import watch
from kvorum.history.points_in_time import format_point_in_time


@pytest.fixture(autouse=True)
def _no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watch, "BACKOFF_SECONDS_MIN", 0)


def beat(index: int) -> bytes:
    """A heartbeat."""
    return b"event: heartbeat\nid: %d\ndata: {}\n\n" % index


def part(index: int, key: str, **more: bool) -> bytes:
    """A part of a change that creates one key."""
    keys = [{"Key": key, "Old": None, "New": "", "OldFlags": 0, "NewFlags": 0}]
    row = {"Index": index, "Time": None, "Actor": None, "Kind": "keys", "Keys": keys, **more}
    return b"event: change\ndata: %b\n\n" % json.dumps(row).encode()


def test_a_watch_cut_off_in_mid_change_delivers_that_change_once_and_whole(
    node: Any, other: Any
) -> None:
    """The next node resends the interrupted change."""
    broken = part(6, "a") + beat(8) + part(9, "b", More=True) + part(9, "c")[:-1]
    node.streams = [(beat(5) + broken, False)]
    other.streams = [(part(6, "a") + part(9, "b", More=True) + beat(8) + part(9, "c"), True)]
    with Client([node.address, other.address]) as client, client.watch(since=5) as changes:
        seen = [(change.index, [key.key for key in change.keys]) for change in islice(changes, 2)]
    assert (seen, changes.position) == ([(6, ["a"]), (9, ["b", "c"])], 9)
    assert other.requests == [("GET", "/v1/watch?prefix=&exact-keys&since=8")]


def test_watch_reconnects_after_silence(node: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """The watch also reports the lost connection."""
    monkeypatch.setattr(watch, "IDLE_TIMEOUT_SECONDS", 0.2)
    node.streams = [(b"", True), *[(beat(7), False)] * 100]
    with Client() as client:
        events = client.watch(since=5).events()
        lost = next(events)
        assert isinstance(lost, Disconnected)
        assert "did not respond within 0.2s" in str(lost.error)
        assert Heartbeat(7) in events
        events.close()


@pytest.mark.parametrize(("status", "kind"), [(403, PermissionDenied), (410, HistoryGone)])
def test_watch_raises_if_resuming_is_refused(
    node: Any, status: int, kind: type[ClientError]
) -> None:
    node.streams = [(b'event: end\ndata: {"Detail": "a restore"}\n\n', False)]
    with Client() as client:
        events = client.watch(since=5).events()
        assert "a restore" in str(next(events).error)
        node.fail(status)
        with pytest.raises(kind):
            next(events)


def test_closing_a_watch_unblocks_the_thread_that_reads_it(
    node: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch, "IDLE_TIMEOUT_SECONDS", 1e6)
    node.streams = [(beat(5), True)]
    with Client() as client, ThreadPoolExecutor(1) as pool:
        changes = client.watch(since=5)
        events = changes.events()
        assert next(events) == Heartbeat(5)
        rest = pool.submit(list, events)
        changes.close()
        assert rest.result() == []


@pytest.mark.parametrize(
    "line", ["kv get k --at 5", "kv get none --at 5", "kv list --at 5", "log", "watch", "revert 5"]
)
def test_reading_an_old_revision_fails_on_a_server_without_history(
    node: Any, kvorum: Any, line: str
) -> None:
    """The current value must not be mistaken for an old one."""
    node.store("k", b"now")
    ran = kvorum(*line.split())
    assert (ran.code, ran.out) == (1, b"")
    assert "requires a kvorum server" in ran.err or "does not support" in ran.err


def test_purge_warns_about_unreachable_members(node: Any, kvorum: Any) -> None:
    """These members still have the values."""
    node.documents["/v1/history/k"] = {"Index": 5, "Count": 2}
    nodes = [{"name": "n1", "health": "healthy"}, {"name": "n2", "health": "down"}]
    node.documents["/v1/cluster/overview"] = {"nodes": nodes}
    told = kvorum("purge", "k", "--yes").err
    assert ("n1" in told, "n2, which is unreachable" in told) == (False, True)


@pytest.fixture
def _noon() -> Iterator[None]:
    """Freeze the clock at 12:00 on 2026-01-31 in UTC+2."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "EET-2")
        patch.setattr(time, "time", datetime(2026, 1, 31, 10, tzinfo=UTC).timestamp)
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    ("moment", "utc"),
    [
        ("10m ago", "01-31T09:50"),
        ("1h30m", "01-31T08:30"),
        ("an hour ago", "01-31T09:00"),
        ("2 Days ago", "01-29T10:00"),
        (timedelta(minutes=1), "01-31T09:59"),
        ("11:30", "01-31T09:30"),
        ("14:30", "01-30T12:30"),
        ("yesterday 9:00", "01-30T07:00"),
        ("2026-01-20", "01-19T22:00"),
        ("2026-01-20 14:30", "01-20T12:30"),
        ("2026-01-20 14:30:00 +0100", "01-20T13:30"),
        ("2026-01-20T14:30:00Z", "01-20T14:30"),
    ],
)
@pytest.mark.usefixtures("_noon")
def test_time_without_a_time_zone_is_parsed_as_local_time(moment: Any, utc: str) -> None:
    assert format_point_in_time(moment) == f"2026-{utc}:00.000Z"


@pytest.mark.parametrize("moment", ["", "ago", "0^", -1, "5 years ago", "25:00", "9" * 30 + "d"])
def test_invalid_time_error_shows_examples(moment: Any) -> None:
    with pytest.raises(ValueError, match=r"is not a valid point in time.*10m ago"):
        format_point_in_time(moment)


@pytest.mark.parametrize("detail", [display.NAMES, display.BRIEF, display.FULL])
def test_control_characters_in_a_change_never_reach_the_terminal(
    masker: Masker, detail: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No field can inject an escape sequence or a newline."""
    monkeypatch.setenv("NO_COLOR", "1")
    evil = "\x1b[2J\r\x9b\u202e\nforged"
    contents = [Content(value.encode()) for value in (evil, evil.replace("\n", ""), evil * 50)]
    keys = [Difference(evil + "\udcff", old, new) for old in contents for new in (*contents, None)]
    change = Change(1, None, Actor(evil, evil), evil, evil, evil, evil, evil, keys, False)
    lines = display.format_change(change, masker, detail).split("\n")
    assert all(line.isprintable() and not line.startswith("forged") for line in lines)


@pytest.mark.parametrize(
    ("old", "new", "shown"),
    [
        (b"a\nb\nc\n", b"a\nB\nc\n", " a|-b|+B| c"),
        (b"a\nb\n", b"a\nb", " b|-"),
        (b"x" * 500 + b"1", b"x" * 500 + b"2", f"-…{'x' * 30}1|+…{'x' * 30}2"),
        (b"a\n" * 5_000 + b"b\n", b"a\n" * 5_000 + b"c\n", "@@ -5000,2 +5000,2 @@| a|-b|+c"),
        (b"", b"a\n" * 20, "+a|… and 8 more lines; "),
        (b"\xff", b"\0\0", "(binary, 1 byte) -> (binary, 2 bytes)"),
    ],
    ids=["lines", "line end", "long line", "long text", "cut", "binary"],
)
def test_brief_diff_shows_the_differing_part(
    masker: Masker, old: bytes, new: bytes, shown: str
) -> None:
    lines = display.difference(Difference("k", Content(old), Content(new)), masker, display.BRIEF)
    assert "|".join(click.unstyle(line).removeprefix("    ") for line in lines).endswith(shown)
