"""Every option that takes a length of time accepts the same syntax."""

import re
from collections.abc import Callable
from typing import Any

import click
import pytest

from kvorum.cli.durations import Duration, Seconds
from service.api.go.numbers import parse_duration as parse_go_duration
from service.settings.backups import parse_interval
from tests.client.cli.test_help import COMMANDS

TIME_OPTION = re.compile(r"(ttl|timeout|delay|period|interval|bake|confirm|drain|patience)$")


def test_every_time_option_uses_a_duration_type() -> None:
    types = {
        f"{path} {option.opts[0]}": option.type
        for path, command in COMMANDS.items()
        for option in command.params
        if TIME_OPTION.search(option.opts[0]) or option.metavar in {"SECONDS", "DURATION"}
    }
    assert len(types) > 20
    assert [name for name, kind in types.items() if not isinstance(kind, Duration | Seconds)] == []


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("2000ms", 2), ("1h30m", 5400), ("+.5h", 1800), ("7d", 604_800), ("0.1d1h", 12_240)],
)
def test_the_cli_and_the_server_agree_on_a_duration(text: str, seconds: int) -> None:
    assert Seconds(0, 10**6)(text) == seconds
    assert parse_go_duration(Duration()(text)) == seconds * 10**9
    assert parse_interval(text) == seconds


@pytest.mark.parametrize("text", ["", "soon", "5x", "5s0", "-5s", "nan", "1 h"])
@pytest.mark.parametrize("kind", [Duration(), Seconds(0, 60)])
def test_an_invalid_duration_is_quoted_in_the_error(kind: click.ParamType, text: str) -> None:
    with pytest.raises(click.BadParameter, match=f"got {text!r}"):
        kind(text)


def test_plain_numbers_only_work_where_they_mean_seconds() -> None:
    """Someone who asks for a backup every "24" doesn't want one every 24 seconds."""
    assert Seconds(0, 60)("2.5") == 2.5
    with pytest.raises(click.BadParameter):
        Duration()("24")
    with pytest.raises(ValueError, match=r"^$"):
        parse_interval("24")


@pytest.mark.usefixtures("node")
def test_a_duration_that_is_out_of_range_gets_the_limits(kvorum: Callable[..., Any]) -> None:
    assert "expected 1s to 3600s, got '2h'" in kvorum("check", "--timeout", "2h").err
