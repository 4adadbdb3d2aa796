"""CLI help: examples, common options, suggestions, and shell completion."""

import json
import re
import shlex
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import click
import pytest

from kvorum.cli.main import cli

Run = Callable[..., Any]


def walk(command: click.Command, path: str) -> Iterator[tuple[str, click.Command]]:
    """Walk a command and all its subcommands, including the server's."""
    yield path, command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from walk(command.get_command(context, name), f"{path} {name}")


COMMANDS = dict(walk(cli, "kvorum"))


@pytest.mark.gate
@pytest.mark.parametrize("path", COMMANDS)
def test_each_command_has_valid_examples_and_common_options(
    kvorum: Run, path: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each command has --version and two examples. Each example is valid, also with -o json."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "backup.snap").touch()
    words = path.split()[1:]
    assert kvorum(*words, "--version") == kvorum("version")
    section = kvorum(*words, "--help").out.decode().partition("Examples:\n")[2]
    examples = section.partition("\n\n")[0].splitlines()
    assert len(set(examples)) >= 2
    given: dict[str, Any] = {}
    for command in COMMANDS.values():
        monkeypatch.setattr(command, "callback", given.update)
    for example in examples:
        assert example.startswith(f"  {path}")
        arguments = shlex.split(example)[1:]
        assert kvorum(*arguments) == (0, b"", ""), example
        if "--" in arguments or "sidecar" in arguments:  # the output belongs to another program
            continue
        given.clear()
        assert (kvorum(*arguments, "-o", "json").code, given.get("output")) == (0, "json"), example


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("stauts", "status"),
        ("put", "kv put"),
        ("kv ls", "kv list"),
        ("member invte", "member invite"),
        ("acl token craete", "acl token create"),
        ("data inspcet", "data inspect"),
    ],
)
def test_a_wrong_command_gets_a_suggestion(kvorum: Run, typed: str, meant: str) -> None:
    """This covers typos, missing command groups, and names from other tools."""
    ran = kvorum(*typed.split())
    assert ran.code == 2
    assert f"Did you mean 'kvorum {meant}'" in ran.err


@pytest.mark.gate
@pytest.mark.parametrize("path", COMMANDS)
def test_each_long_option_with_one_dash_gets_a_suggestion(kvorum: Run, path: str) -> None:
    """The error suggests the two-dash form without echoing the value."""
    command = COMMANDS[path]
    options = command.get_params(click.Context(command))
    for name in (name for option in options for name in option.opts if name.startswith("--")):
        ran = kvorum(*path.split()[1:], f"{name[1:]}=secret")
        assert ran.code == 2
        assert ran.err.endswith(f"No such option '{name[1:]}'. Did you mean '{name}'?\n")


@pytest.mark.parametrize(
    ("typed", "advice"),
    [
        ("kv get -recurse app/", "'kvorum kv list'"),
        ("kv delete app/ -recurse", "'--recurse'"),
        ("kv put -flags 5 k v", "'--flags'"),
        ("kv put -modify-index=7 k v", "'--cas'"),
        ("kv put k v -modify-index=7", "'--cas'"),
        ("kv get -ca-file ca.pem k", "KVORUM_CACERT"),
        ("acl token create -policy-name app", "'--policy'"),
        ("acl token update t -merge-policies", "has no '--merge-policies'"),
        ("acl policy create -name app", "as an argument"),
        ("watch -prefix=app/", "as an argument"),
    ],
)
def test_consul_option_gets_a_hint(kvorum: Run, typed: str, advice: str) -> None:
    """The error names the equivalent option. None is misparsed as ``-m REASON``."""
    ran = kvorum(*typed.split())
    assert ran.code == 2
    assert advice in ran.err


@pytest.mark.parametrize(
    "typed",
    ["log -pn5 -ojson", "kv put k -recurse -mfix", "kv delete k -m -meta", "lock k -- ls -help"],
)
def test_short_options_and_values_are_not_taken_for_options_of_consul(
    kvorum: Run, typed: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Combined short options, values, and a child command's options may start with one dash."""
    for command in COMMANDS.values():
        monkeypatch.setattr(command, "callback", None)
    assert kvorum(*typed.split()) == (0, b"", "")


@pytest.mark.gate
@pytest.mark.usefixtures("node")
def test_json_output_is_a_single_document(
    kvorum: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)

    def result(line: str) -> Any:
        return json.loads(kvorum(*line.split(), "-o", "json").out)

    assert result("kv put k v") == {"key": "k", "written": True, "bytes": 1}
    assert result("kv put k v --cas 0")["written"] is False
    assert result("kv get k")["value"] == result("kv export")[0]["value"] == "dg=="
    assert result("kv export --to out")["keys"] == result("kv delete k")["deleted"] == 1
    assert result("kv delete k --recurse")["deleted"] == 0
    assert result("kv get k") is None
    assert result("data set-aside .") == {"moved_to": None}
    for line in ("version", "reload", "tls init", "tls client c", "member invite n4 --join h:1"):
        assert result(line)
    assert [certificate["name"] for certificate in result("tls node n1 n2")] == ["n1", "n2"]
    assert "node n1" in [certificate["name"] for certificate in result("tls show")]
    assert result("tls replace")["finished"] is False
    monkeypatch.setenv("KVORUM_REDIS_URL", "redis://:hidden@h")
    settings = result("server --name n1 --print-config")
    assert (settings["name"], "hidden" in str(settings)) == ("n1", False)


@pytest.mark.parametrize(("typed", "offered"), [("sn", "snapshot"), ("kv put k v --fl", "--flags")])
@pytest.mark.slow
def test_bash_completion_suggests_commands(spawn: Run, typed: str, offered: str) -> None:
    process = spawn(
        _KVORUM_COMPLETE="bash_complete",
        COMP_WORDS=f"kvorum {typed}",
        COMP_CWORD=str(len(typed.split())),
    )
    assert process.communicate(timeout=60)[0].decode() == f"plain,{offered}\n"


def test_the_help_lists_each_command_under_a_task(kvorum: Run) -> None:
    """Only third-party plugins belong in the catch-all section."""
    text = kvorum("--help").out.decode()
    assert "Common commands:\n  kv " in text
    assert "Other commands" not in text
    for name in cli.list_commands(click.Context(cli)):
        is_internal = name in {"healthcheck", "kubernetes"}
        assert text.count(f"\n  {name}  ") == (0 if is_internal else 1), name


def test_commands_that_the_web_ui_suggests_parse(
    kvorum: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    for command in COMMANDS.values():
        monkeypatch.setattr(command, "callback", None)
    scripts = (Path(__file__).parents[3] / "service/features/ui/static").rglob("*.js")
    source = "".join(script.read_text(encoding="utf-8") for script in scripts)
    suggestions = re.findall(r"""(?:command\(|"code", |kvorum: )["`](kvorum [^"`]+)""", source)
    assert suggestions
    # A command's name without arguments is a mention rather than something to paste.
    for suggestion in sorted(set(suggestions) - COMMANDS.keys()):
        arguments = shlex.split(re.sub(r"\$\{.*?\}", "x", suggestion))[1:]
        assert kvorum(*arguments).code == 0, suggestion
