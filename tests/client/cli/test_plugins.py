"""CLI commands provided by other packages."""

import subprocess
import sys
from collections.abc import Callable
from importlib.metadata import EntryPoint
from typing import Any

import click
import pytest

from kvorum.cli import plugins

Run = Callable[..., Any]


@click.command()
def greet() -> None:
    """Say hello."""
    click.echo("hello")


def add(monkeypatch: pytest.MonkeyPatch, *names: str) -> None:
    """Replace the installed plugin commands with the given ones."""
    found = {name: EntryPoint(name, f"{__name__}:greet", plugins.GROUP) for name in names}
    monkeypatch.setattr(plugins, "installed", lambda *group: {} if group else found)
    monkeypatch.setattr(EntryPoint, "load", lambda _self: greet)


def test_the_server_package_adds_its_commands_to_the_cli() -> None:
    """The installed server adds exactly the commands that the client expects of it."""
    assert plugins.installed().keys() == plugins.SERVER_COMMANDS
    for name in plugins.SERVER_COMMANDS:
        command = plugins.load(name)
        assert command is not None
        assert command.name == name


@pytest.mark.parametrize("name", sorted(plugins.SERVER_COMMANDS))
def test_server_commands_say_what_to_install_if_missing(
    kvorum: Run, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    add(monkeypatch)
    listed = kvorum("--help").out.decode()
    assert "  kv  " in listed
    assert f"  {name}  " not in listed
    ran = kvorum(name, "--help")
    assert (ran.code, ran.out) == (1, b"")
    assert f"kvorum {name} requires kvorum-server" in ran.err
    assert "pip install './client[cli]' './raft[http,sqlite]' ./service" in ran.err


def test_command_of_another_package_is_listed_and_runs(
    kvorum: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It's listed after the built-in commands."""
    add(monkeypatch, "greet")
    assert "  greet      Say hello." in kvorum("--help").out.decode()
    assert kvorum("greet").out == b"hello\n"
    assert kvorum("meet").code == 2


@pytest.mark.gate
def test_kv_does_not_import_the_file_formats() -> None:
    """Only ``kv import`` and ``kv export`` need them."""
    program = "import sys, kvorum.cli.keys.kv; print({'yaml', 'tomllib'} & set(sys.modules))"
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "set()\n"
