"""Diffs mask values that look secret or that a schema marks as secret."""

import json
import re
from base64 import b64encode
from pathlib import Path
from typing import Any

import click
import pytest

from kvorum import Client, Content, Difference
from kvorum.cli.history import display
from kvorum.cli.history.secrets import Masker
from kvorum.formats import secrets
from tests.client.cli.test_apply import rollout
from tests.support.secret_cases import (
    BOOLEANS,
    DECLARED,
    DECLARED_PATTERNS,
    DOCUMENTS,
    SPRING,
    WHOLLY_HIDDEN,
    edited,
)

TOP = Path(__file__).resolve().parents[3]


@pytest.mark.parametrize("name", ["password", "salt"])
@pytest.mark.parametrize(
    "line",
    [
        *("log", "log -p", "history db/{name}", "diff --from 1", "watch --since 1 -n 1"),
        *("revert 7 --dry-run", "rollback db/ --to 1 --yes", "rollout show 812"),
        "apply {} --prefix db --dry-run",
        "drill {} --prefix db --dry-run",
        "apply --prefix copy --from db --force --dry-run",
        "apply --prefix copy --from secrets --force --dry-run",
        *("diff secrets/a/ other/", "diff db/ other/", "diff other/ db/"),
    ],
)
def test_commands_show_a_secret_only_on_request(
    node: Any, kvorum: Any, tmp_path: Path, line: str, name: str
) -> None:
    """The fake node returns one document that works for every route."""
    (file := tmp_path / "db.yaml").write_text(f"{name}: hunter2")
    node.documents["/v1/ui/context"] = {"secret_keys": [["db", "salt"]]}
    for prefix in ("db/", "secrets/"):
        node.store(prefix + name, b"hunter2")
    value = b64encode(b"hunter2").decode()
    keys = [{"Key": f"db/{name}", "Old": None, "New": value, "OldFlags": 0, "NewFlags": 0}]
    if "other/" in line:
        keys[0]["Key"] = name
    elif "copy" in line:
        keys[0]["Key"] = f"copy/{name}"
    change = {"Index": 7, "Time": None, "Actor": None, "Kind": "keys", "Keys": keys}
    revisions = [change | {"Type": "put", "Value": value, "Flags": 0}]
    pages = {"changes": [change], "revisions": revisions, "next": None}
    for path in ("changes", f"history/db/{name}", "diff", "revert", "rollback", "rollouts"):
        node.documents[f"/v1/{path}"] = rollout(
            "done", Keys=keys, Warnings=[], Deadlines=[], Withdraws=[], Active=[], **pages
        )
    node.documents["/v1/rollouts/812"] = node.documents["/v1/rollouts"]
    node.streams = [(f"event: change\ndata: {json.dumps(change)}\n\n".encode(), False)] * 2
    ran = kvorum(*line.format(file, name=name).split())
    assert b"(hidden)" in ran.out, ran.err
    assert "hunter2" not in ran.out.decode() + ran.err
    assert b"hunter2" in kvorum(*line.format(file, name=name).split(), "--show-secrets").out


@pytest.mark.parametrize("old", [b'{\n"apiToken": "hunter2"\n}', b"postgres://a:hunter2@db"])
def test_diff_hides_both_values_if_one_is_secret(masker: Masker, old: bytes) -> None:
    """The lines of a long value are hidden, too."""
    difference = Difference("db", Content(old), Content(b"hunter3"))
    assert "hunter" not in "".join(display.difference(difference, masker, display.FULL))


def test_web_ui_and_cli_detect_secrets_with_the_same_patterns() -> None:
    """The two implementations must stay in sync."""
    script = (TOP / "service/features/ui/static/values/secrets.js").read_text()
    in_script = {
        name: "|".join(re.findall(r"(?m)^ *?/(?!/)(.*?)/y?(?:,(?: //.*)?)?$", definition))
        for name, definition in re.findall(r"(?ms)^const ([A-Z_]+) = ((?:anyOf|/).*?);$", script)
    }
    assert in_script == {
        name.removeprefix("_"): value.pattern
        for name, value in vars(secrets).items()
        if isinstance(value, re.Pattern)
    }


def printed(masker: Masker, key: str, old: str, new: str, detail: str = display.FULL) -> str:
    """Return the uncolored diff of two values."""
    change = Difference(key, Content(old.encode()), Content(new.encode()))
    return click.unstyle("\n".join(display.difference(change, masker, detail)))


@pytest.mark.parametrize("text", DOCUMENTS)
def test_a_secret_is_hidden_with_all_its_lines_and_the_rest_is_shown(
    masker: Masker, text: str
) -> None:
    """This covers added, changed, and removed documents."""
    for old, new in (("", text), (text, edited(text)), (text, "")):
        full = printed(masker, "data", old, new)
        assert "hunter" not in full + printed(masker, "data", old, new, display.BRIEF)
        assert full.count("shown") == (old + new).count("shown")


@pytest.mark.parametrize(("key", "text"), WHOLLY_HIDDEN)
def test_some_values_are_hidden_as_a_whole(masker: Masker, key: str, text: str) -> None:
    """Not even their size is shown."""
    assert printed(masker, key, text, edited(text)) == f"changed  {key}: (hidden) -> (hidden)"


def test_a_changed_secret_shows_as_a_change(masker: Masker) -> None:
    """The field name stays visible."""
    assert printed(masker, "data", SPRING, SPRING.replace("hunter2", "other")).splitlines()[2:] == [
        "     db:",
        "    -  password: (hidden)",
        "    +  password: (hidden)",
        "       pool: shown2",
    ]


def test_lines_stay_hidden_when_their_field_gets_a_harmless_name(masker: Masker) -> None:
    """This includes values that are too long for a line-by-line diff."""
    old = "secret: |\n" + "  hunter2\n" * 3_000
    assert "hunter" not in printed(masker, "data", old, old.replace("secret", "text") + "a: 1\n")


def test_declared_secrets_include_parent_and_child_keys(node: Any, masker: Masker) -> None:
    """One request covers any number of keys."""
    node.documents["/v1/ui/context"] = {"secret_keys": DECLARED_PATTERNS}
    assert {key: masker.hides(key, "1") for key in DECLARED} == DECLARED
    assert len(node.requests) == 1


def test_everything_is_masked_if_the_lookup_fails(
    node: Any, masker: Masker, capsys: pytest.CaptureFixture[str]
) -> None:
    """The command continues with a warning, so that the failure can't block a revert."""
    del node.documents["/v1/ui/context"]
    assert masker.hides("pool_size", "1")
    assert "masking all values" in capsys.readouterr().err


@pytest.mark.parametrize("value", ["*hunter2", "!hunter2", "!hunter2!x"])
def test_yaml_error_does_not_echo_an_unquoted_password(
    kvorum: Any, tmp_path: Path, value: str
) -> None:
    """YAML reads these as an alias or a tag. The error gives the position instead."""
    file = tmp_path / "db.yaml"
    file.write_text(f"password: {value}\n")
    ran = kvorum("apply", str(file), "--prefix", "db", "--dry-run")
    assert "line 1, column 11" in ran.err
    assert "hunter2" not in ran.out.decode() + ran.err


@pytest.mark.parametrize(("key", "old", "new", "is_secret"), BOOLEANS)
def test_only_a_schema_makes_a_boolean_secret(
    node: Any, key: str, old: str, new: str, is_secret: bool
) -> None:
    node.documents["/v1/ui/context"] = {"secret_keys": [["marked"]]}
    with Client(node.address) as client:
        assert ("(hidden)" in printed(Masker(client), key, old, new)) is is_secret
