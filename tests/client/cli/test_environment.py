"""Options and key-to-variable conversion in ``kvorum exec``."""

import subprocess
import sys
from collections.abc import Callable
from typing import Any

import pytest

from kvorum.cli.programs.environment import VARIABLE_BYTES_MAX, Environment
from kvorum.formats.values import TEXT, tag_value, to_keys
from kvorum.live.errors import Invalid
from kvorum.live.prefixes import Prefixes

SECRET = b"hunter2"


def test_keys_become_environment_variables() -> None:
    """Keys replace inherited variables, and a prefix makes reserved names harmless."""
    keys = {"db-pool.size": b"8", "db/host": b"\xff\n", "path/x": b""}
    assert Environment("", [], {b"DB_HOST": b"old", b"HOME": b"/"}).build(keys) == {
        b"DB_POOL_SIZE": b"8",
        b"DB_HOST": b"\xff\n",
        b"PATH_X": b"",
        b"HOME": b"/",
    }
    assert set(Environment("A_", [], {}).build({"path": b"", "1": b""})) == {b"A_PATH", b"A_1"}


@pytest.mark.parametrize(
    "key", ["path", "ld/preload", "kvorum.http-addr", "a=b", "1st", "straße", "a\nb", "db_host"]
)
def test_error_for_an_invalid_variable_name_does_not_show_the_value(key: str) -> None:
    with pytest.raises(Invalid) as caught:
        Environment("", [], {}).build({"db/host": SECRET, key: SECRET})
    assert (caught.value.key, SECRET.decode() in str(caught.value)) == (key, False)


def test_dotnet_gets_each_name_as_written_and_each_value_as_its_json_provider_spells_it() -> None:
    keys = {
        "Logging/LogLevel/Microsoft.AspNetCore": b"Warning",
        "Max_Size": b"1.10",
        "Db__Host": b"db",
        "Routes/~2Fcafé au-lait": b"true",
        "Word": tag_value(b"true", TEXT),
        "Blank": tag_value(b"", TEXT),
        "Json": b'{"Items": [1.50, null, {}], "None": [], "Null": null, "Section": {}}',
    }
    assert Environment("A_", [], {}, "dotnet").build(keys) == {
        b"A_Logging__LogLevel__Microsoft.AspNetCore": b"Warning",
        b"A_Max_Size": b"1.10",
        b"A_Db__Host": b"db",
        "A_Routes__/café au-lait".encode(): b"True",
        b"A_Word": b"true",
        b"A_Blank": b"",
        b"A_Json__Items__0": b"1.50",
        b"A_Json__Items__1": b"",
        b"A_Json__Items__2": b"",
        b"A_Json__None": b"",
    }


@pytest.mark.parametrize("style", ["dynaconf", "pydantic"])
@pytest.mark.parametrize("key", ["db/pin", "DB/PIN"])
@pytest.mark.parametrize("value", [b"1234", b"1.10", b"False", b"['a']", b"2026-01-31"])
def test_a_key_without_a_type_keeps_its_own_variable_and_text(
    style: str, key: str, value: bytes
) -> None:
    """Aliases and classes with a longer ``env_prefix`` only read that variable."""
    name = "A_" + key.replace("/", "__")
    assert Environment("A_", [], {}, style).build({key: value}) == {name.encode(): value}


@pytest.mark.parametrize(
    ("style", "key", "table"),
    [("pydantic", "db/TZ", b'{"TZ": "1"}'), ("dynaconf", "db/a.b", b'@merge {"a.b" = 1}')],
)
def test_only_a_name_that_would_be_misread_moves_to_its_section(
    style: str, key: str, table: bytes
) -> None:
    inherited = {b"A_DB__HOST": b"old", b"A_DB__PASSWORD": b"kept"}
    built = Environment("A_", [], inherited, style).build({"db/host": b"new", key: b"1"})
    assert built == {b"A_db": table, b"A_db__host": b"new", b"A_DB__PASSWORD": b"kept"}


def test_pydantic_keeps_the_case_of_a_name_in_a_camel_case_section() -> None:
    built = Environment("A_", [], {}, "pydantic").build({"myJob/API_KEY": b"k"})
    assert built == {b"A_myJob": b'{"API_KEY": "k"}'}


def test_pydantic_gets_a_deep_value_with_its_type() -> None:
    """In a ``dict[str, Any]``, the text ``false`` would be truthy."""
    built = Environment("A_", [], {}, "pydantic").build({"flags/beta/isOn": b"false"})
    assert built == {b"A_flags": b'{"beta": {"isOn": false}}'}


@pytest.mark.parametrize(
    ("value", "variable"),
    [(b"2024#Secret", b'"2024#Secret"'), (b"5\nb=2", b'"5\\nb=2"'), (b"['#a']", b"['#a']")],
)
def test_dynaconf_does_not_lose_the_end_of_a_value(value: bytes, variable: bytes) -> None:
    assert Environment("A_", [], {}, "dynaconf").build({"v": value}) == {b"A_v": variable}


@pytest.mark.parametrize("value", ["@format {env[LEVEL]}", ["a", None]])
def test_dynaconf_tokens_under_a_dotted_name_are_refused(value: object) -> None:
    """Dynaconf would split the name in a variable, and ignore the token in a table."""
    environment = Environment("A_", [], {}, "dynaconf")
    with pytest.raises(Invalid, match=r"log/a\.b has a null or a token"):
        environment.build(dict(to_keys({"log": {"a.b": value}})))
    assert environment.build({"log/a.b": b"@here hi"}) == {b"A_log": b'@merge {"a.b" = "@here hi"}'}


@pytest.mark.parametrize("style", ["dotnet", "dynaconf", "pydantic"])
def test_a_nested_setting_overrides_an_inherited_variable_in_any_case(style: str) -> None:
    inherited = {b"DB__HOST": b"old", b"db__proxy": b"old", b"home": b"/"}
    built = Environment("", [], inherited, style).build({"Db/Host": b"new", "Db/Proxy": b""})
    assert built == {b"Db__Host": b"new", b"home": b"/"}


@pytest.mark.parametrize("style", ["dotnet", "dynaconf", "pydantic"])
@pytest.mark.parametrize(
    "key", ["Path", "a=b", "a\nb", "a/b__c", "a_/b", "db/host", "Db__Host", "Db", "Db/Host/x"]
)
def test_a_nested_setting_that_would_be_misread_is_refused(style: str, key: str) -> None:
    with pytest.raises(Invalid) as caught:
        Environment("", [], {}, style).build({"Db/Host": SECRET, key: SECRET})
    assert repr(key)[1:-1].removesuffix("/x") in str(caught.value)
    assert SECRET.decode() not in str(caught.value)


@pytest.mark.parametrize("prefix", ["base/", "prod/"])
@pytest.mark.parametrize("name", ["Db:Pool:Size", "db/pool:size", "Db__Pool:Size", "db/pool/size"])
def test_names_that_dotnet_treats_as_equal_are_refused(prefix: str, name: str) -> None:
    def build(keys: dict[str, bytes]) -> dict[bytes, bytes]:
        merged = Prefixes(["base/", "prod/"], allow_empty=True).merge(keys)
        return Environment("A_", [], {}, "dotnet").build(merged)

    with pytest.raises(Invalid, match=r"delete one.*spell them alike") as caught:
        build({"base/Db/Pool/Size": b"33", prefix + name: b"20"})
    assert {name, "Db/Pool/Size"} <= set(str(caught.value).split())
    for spelling in (name, "Db/Pool/Size"):
        built = build({f"base/{spelling}": b"33", f"prod/{spelling}": b"20"})
        assert list(built.values()) == [b"20"]


def test_a_dotnet_setting_overrides_an_inherited_variable_with_either_separator() -> None:
    inherited = {b"Db:Host": b"old", b"JWT__ISSUER": b"old", "café".encode(): b"old"}
    keys = dict.fromkeys(["Db/Host", "Jwt:Issuer", "Café"], b"new")
    assert list(Environment("", [], inherited, "dotnet").build(keys).values()) == [b"new"] * 3


def test_the_error_for_a_dotnet_name_suggests_the_style() -> None:
    keys = {"Jwt:Issuer": b"shop"}
    with pytest.raises(Invalid, match="add --env-style dotnet"):
        Environment("A_", [], {}).build(keys)
    assert Environment("A_", [], {}, "dotnet").build(keys) == {b"A_Jwt:Issuer": b"shop"}


PYDANTIC_PROGRAM = """
from pydantic import BaseModel
from pydantic_settings import BaseSettings

class Db(BaseModel):
    max_size: int
    tls: bool
    proxy: str | None = None
    replicas: list[dict[str, str | list[int]]]
    tags: list[str]
    labels: dict[str, str]

class Settings(BaseSettings, env_prefix="APP_", env_nested_delimiter="__"):
    db: Db
    hosts: list[str]
    credentials: str

print(ascii(Settings().model_dump()))
"""


def test_pydantic_settings_gets_nested_models_and_lists() -> None:
    """A JSON object that's stored in one key stays in one variable."""
    replicas = [{"name": "é😀", "ports": [1, 2]}]
    db = {"max_size": 3, "tls": True, "proxy": None, "replicas": replicas, "tags": [], "labels": {}}
    settings = {"db": db, "hosts": ["a", "5"], "credentials": '{"user": "a"}'}
    keys = dict(to_keys(settings)) | {"credentials": b'{"user": "a"}'}
    environ = Environment("APP_", [], {}, "pydantic").build(keys)
    output = subprocess.check_output([sys.executable, "-c", PYDANTIC_PROGRAM], env=environ)
    assert output.decode().strip() == ascii(settings)


def test_oversized_values_and_values_with_nul_bytes_are_refused() -> None:
    """The largest accepted environment is still small enough to start a process."""
    rules = Environment("", ["true"], {})
    longest = b"x" * (VARIABLE_BYTES_MAX - len("K000="))
    for value in (b"a\0b", longest + b"x"):
        with pytest.raises(Invalid, match=r"^k000 "):
            rules.build({"k000": value})
    keys: dict[str, bytes] = {}
    for value in (longest, longest[:1000]):
        with pytest.raises(Invalid, match="k000 is the largest"):  # noqa: PT012 - until it is full
            while True:
                rules.build(keys | {f"k{len(keys):03}": value})
                keys[f"k{len(keys):03}"] = value
    subprocess.run(["true"], env=rules.build(keys), check=True)


@pytest.mark.parametrize(
    "line",
    [
        "exec --prefix a --env-prefix LD_",
        "exec --prefix a --env-prefix a-",
        "exec --prefix a",
        "exec --prefix a --env-prefix A_ --env-style java",
        "exec --prefix a --env-prefix A_ --allow-empty b",
        "exec --prefix a --env-prefix A_ --restart-delay nan",
        "lock --ttl 5 k",
        "lock a//b",
    ],
)
def test_wrong_options_are_usage_errors(kvorum: Callable[..., Any], node: Any, line: str) -> None:
    """No request is sent."""
    assert (kvorum(*line.split(), "--", "true").code, node.requests) == (2, [])


def test_the_python_style_names_its_replacements(kvorum: Callable[..., Any]) -> None:
    done = kvorum("exec", "--prefix", "a", "--env-prefix", "A_", "--env-style", "python", "true")
    assert done.code == 2
    assert all(style in done.err for style in ("pydantic", "dynaconf"))
