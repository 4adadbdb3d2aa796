"""Declaring, loading, and validating settings."""

import os
from dataclasses import fields
from pathlib import Path

import pytest

from raft import config as raft_config
from service.errors import SettingsInvalid
from service.settings import SETTINGS, Settings, load, load_with_origins, to_environ
from service.settings.printing import print_config
from tests.tools.pages.settings import TRADE_OFFS, reference

CLUSTER = "n1=http://10.0.0.1:8300,n2=http://10.0.0.2:8300,n3=http://10.0.0.3"


def problems_of(
    environ: dict[str, str], flags: dict[str, str] | None = None, file: Path | None = None
) -> tuple[str, ...]:
    """Load invalid settings and return the errors."""
    with pytest.raises(SettingsInvalid) as caught:
        load(environ, flags, file)
    return caught.value.problems


def test_defaults_make_a_cluster_of_one() -> None:
    settings = load({"PATH": "/bin"})
    assert [str(member.address) for member in settings.members] == ["127.0.0.1:8300"]
    assert settings.members[0].name == settings.name
    assert settings.socket_path == settings.data_dir / "agent.sock"
    assert settings.data_dir.is_absolute()


def test_join_addresses_are_parsed_and_validated() -> None:
    environ = {"KVORUM_JOIN": "h1, h2:9, http://h3, https://h4:1/", "KVORUM_PEER_TLS": "off"}
    assert load(environ).join_targets == (
        "h1:8300",
        "h2:9",
        "http://h3:8500",
        "https://h4:1",
    )
    assert load({}).join_targets == ()
    for value in ("ftp://h1", "h1:99999", "http://"):
        [problem] = problems_of({"KVORUM_JOIN": value, "KVORUM_PEER_TLS": "off"})
        assert problem.startswith("join: ")
        assert value in problem
    [problem] = problems_of(
        {
            "KVORUM_JOIN": "h1",
            "KVORUM_NAME": "n1",
            "KVORUM_INITIAL_CLUSTER": CLUSTER,
            "KVORUM_PEER_TLS": "off",
        }
    )
    assert problem == (
        "join: 'h1' can't be combined with initial_cluster; a node either bootstraps a"
        " cluster or joins one"
    )


@pytest.mark.parametrize(
    ("variable", "value"),
    [
        ("KVORUM_WORKERS", "0"),
        ("KVORUM_WORKERS", "1e3"),
        ("KVORUM_WORKERS", "٣"),
        ("KVORUM_TIME_SCALE", "nan"),
        ("KVORUM_NAME", "a/b"),
        ("KVORUM_NAME", "-a"),
        ("KVORUM_DATACENTER", "dc 1"),
        ("KVORUM_API_BIND", "8500"),
        ("KVORUM_API_BIND", "127.0.0.1:"),
        ("KVORUM_API_BIND", "::1:8500"),
        ("KVORUM_PEER_ADVERTISE", "0.0.0.0:8300"),
        ("KVORUM_API_ADVERTISE", "[::]:8500"),
        ("KVORUM_DATA_DIR", "a\nb"),
        ("KVORUM_PEER_BIND", "127.0.0.1:8500"),
        ("KVORUM_SOCKET_PATH", "/" + "a" * 120),
        ("KVORUM_KV_VALUE_BYTES_MAX", "1048576"),
        ("KVORUM_BLOCKING_QUERIES_MAX", "16000"),
        ("KVORUM_RAFT_TICK_MS", "30"),
        ("KVORUM_RAFT_HEARTBEAT_MS", "200"),
        ("KVORUM_TIME_SCALE", "60"),
    ],
)
def test_error_for_an_invalid_setting_quotes_the_value(variable: str, value: str) -> None:
    problems = problems_of({variable: value})
    assert any(value in problem or repr(value)[1:-1] in problem for problem in problems)


@pytest.mark.parametrize("text", ["KVORUM_WORKERS_FILE", "KVORUM_NAME_FILE"])
def test_file_variable_is_refused_for_a_setting_that_is_not_secret(text: str) -> None:
    assert f"use {text.removesuffix('_FILE')}" in problems_of({text: "/x"})[0]


def test_a_secret_is_read_from_its_file_and_never_shown(tmp_path: Path) -> None:
    file = tmp_path / "redis"
    file.write_text("redis://:hunter2@127.0.0.1:6379/0\n")
    settings = load({"KVORUM_REDIS_URL_FILE": str(file)})
    assert settings.redis_url == "redis://:hunter2@127.0.0.1:6379/0"
    printed = print_config(load_with_origins({"KVORUM_REDIS_URL_FILE": str(file)}))
    assert "hunter2" not in printed
    assert 'redis_url = "********"' in printed
    assert "# KVORUM_REDIS_URL_FILE\n" in printed
    assert not any("hunter2" in problem for problem in problems_of({"KVORUM_REDIS_URL": "hunter2"}))
    assert "can't be read" in problems_of({"KVORUM_REDIS_URL_FILE": str(tmp_path / "absent")})[0]
    assert (
        "set only one of the two"
        in problems_of({"KVORUM_REDIS_URL_FILE": str(file), "KVORUM_REDIS_URL": "redis://h"})[0]
    )


@pytest.mark.parametrize(
    ("content", "expected"),
    [
        ("speed = 1\n", "speed: no such setting"),
        ("workers = true\n", "workers"),
        ("workers = [1]\n", "workers"),
        ("name = 5\n", "name"),
        ("workers = \n", "can't be read"),
        ("[raft]\ntick_ms = 1\n", "raft: no such setting"),
    ],
)
def test_a_bad_settings_file_is_an_error(tmp_path: Path, content: str, expected: str) -> None:
    file = tmp_path / "kvorum.toml"
    file.write_text(content)
    problem = problems_of({}, file=file)[0]
    assert expected in problem
    assert "kvorum.toml" in problem


def test_settings_path_that_is_no_regular_text_file_is_refused(tmp_path: Path) -> None:
    """Covers a pipe (which would hang a reload), a directory, and oversized or too-deep files."""
    pipe = tmp_path / "pipe"
    long = tmp_path / "long"
    deep = tmp_path / "deep"
    os.mkfifo(pipe)
    long.write_text("#" * 2_000_000)
    deep.write_text("name = " + "[" * 100_000)
    for file, expected in (
        (pipe, "not a regular file"),
        (tmp_path, "not a regular file"),
        (long, "1048576 bytes"),
        (deep, "can't be read"),
    ):
        [problem] = problems_of({}, file=file)
        assert str(file) in problem
        assert expected in problem
    assert "not a regular file" in problems_of({"KVORUM_REDIS_URL_FILE": str(pipe)})[0]


@pytest.mark.parametrize("number", ["9" * 5_000, "0x" + "f" * 5_000, '"' + "x" * 5_000 + '"'])
def test_error_quotes_only_the_start_of_a_huge_value(tmp_path: Path, number: str) -> None:
    """This includes integers too large for Python to convert to a string."""
    file = tmp_path / "kvorum.toml"
    file.write_text(f"workers = {number}\n")
    [problem] = problems_of({}, file=file)
    assert str(file) in problem
    assert len(problem) < 600


def test_conflict_between_settings_names_the_file(tmp_path: Path) -> None:
    file = tmp_path / "kvorum.toml"
    file.write_text("raft_heartbeat_ms = 200\nworkers = 2\n")
    [problem] = problems_of({"KVORUM_RAFT_ELECTION_TIMEOUT_MS": "520"}, file=file)
    assert (
        problem
        == "raft_election_timeout_ms: 520 must be at least three times raft_heartbeat_ms 200"
        f" (raft_heartbeat_ms from {file})"
    )


def test_error_for_a_missing_settings_file_names_the_file(tmp_path: Path) -> None:
    assert "absent.toml" in problems_of({}, file=tmp_path / "absent.toml")[0]


def test_an_unknown_flag_is_an_error() -> None:
    assert "no such setting" in problems_of({}, {"speed": "1"})[0]


@pytest.mark.parametrize(
    ("members", "expected"),
    [
        ("n1=http://a:1,n1=http://b:1", "the name 'n1' appears 2 times"),
        ("n1=http://a:1,n2=http://a:1", "the address a:1 belongs to both"),
        ("n1=http://a:99999", "'99999'"),
        ("n1=http://a:x", "'x'"),
        ("n2=http://a:1", "'n1' is not in the list of members: n2"),
        ("n1=ftp://a:1", "'ftp'"),
        ("n1=http://a:1/path", "must have the form http://host:port"),
        ("n1=http://u@a:1", "must have the form http://host:port"),
        ("n1", "expected name=http://host:port"),
        ("n1=http://a:1,,n2=http://b:1", "''"),
        ("n1=http://", "no valid host"),
        ("n1=http://0.0.0.0:8300", "not an address that other nodes can reach"),
        ("n 1=http://a:1", "'n 1'"),
    ],
)
def test_error_for_an_invalid_initial_member_list_quotes_the_value(
    members: str, expected: str
) -> None:
    problems = problems_of({"KVORUM_NAME": "n1", "KVORUM_INITIAL_CLUSTER": members})
    assert any(expected in problem for problem in problems), problems


def test_addresses_are_derived_from_the_members() -> None:
    """A node bound to a wildcard advertises its member list address. The default port is 8300."""
    environ = {
        "KVORUM_NAME": "n3",
        "KVORUM_INITIAL_CLUSTER": CLUSTER,
        "KVORUM_PEER_TLS": "off",
        "KVORUM_PEER_BIND": "0.0.0.0:8300",
        "KVORUM_API_BIND": "0.0.0.0:8500",
    }
    settings = load(environ)
    assert (settings.peer_advertise, settings.api_advertise) == ("10.0.0.3:8300", "10.0.0.3:8500")
    assert [(member.name, member.url) for member in settings.members][2] == (
        "n3",
        "http://10.0.0.3:8300",
    )


def test_single_node_bound_to_a_wildcard_address_advertises_its_host_name() -> None:
    """In a container, the node is reachable by the container's name."""
    settings = load({"KVORUM_API_BIND": "[::]:8500", "KVORUM_PEER_BIND": "0.0.0.0:8300"})
    assert not settings.api_advertise.startswith(("0.", "["))
    assert settings.api_advertise.rpartition(":")[0] == settings.peer_advertise.rpartition(":")[0]


def test_socket_is_put_in_the_temp_directory_if_the_data_path_is_too_long(tmp_path: Path) -> None:
    """Unix socket paths have a length limit. Each data directory still gets its own socket."""
    long = tmp_path / ("d" * 100)
    first = load({"KVORUM_DATA_DIR": str(long)})
    second = load({"KVORUM_DATA_DIR": str(long) + "2"})
    assert len(bytes(first.socket_path)) <= 100
    assert first.socket_path != second.socket_path
    assert first.socket_path == load({"KVORUM_DATA_DIR": str(long)}).socket_path


def test_settings_survive_a_round_trip_through_environment_variables() -> None:
    environ = {
        "KVORUM_NAME": "n2",
        "KVORUM_INITIAL_CLUSTER": CLUSTER,
        "KVORUM_PEER_TLS": "off",
        "KVORUM_TIME_SCALE": "2.5",
        "KVORUM_REDIS_URL": "redis://h",
        "KVORUM_WORKERS": "4",
    }
    settings = load(environ)
    assert load(to_environ(settings)) == settings


def test_printed_settings_can_be_loaded_as_a_settings_file(tmp_path: Path) -> None:
    effective = load_with_origins(
        {
            "KVORUM_NAME": "n2",
            "KVORUM_INITIAL_CLUSTER": CLUSTER,
            "KVORUM_PEER_TLS": "off",
            "KVORUM_DATA_DIR": '/tmp/a "b" \\c',
        }
    )
    file = tmp_path / "printed.toml"
    file.write_text(print_config(effective))
    assert load({}, file=file) == effective.settings


def test_the_reference_page_is_up_to_date() -> None:
    """If this test fails, run ``make docs``."""
    page = Path(__file__).parents[3] / "docs/reference/configuration.md"
    assert page.read_text(encoding="utf-8") == reference()


def test_every_setting_is_declared_once_with_a_help_text() -> None:
    assert sorted(row.name for row in SETTINGS) == sorted(entry.name for entry in fields(Settings))
    assert all(row.help for row in SETTINGS)


def test_documented_trade_offs_refer_to_existing_settings() -> None:
    names = {row.name for row in SETTINGS}
    assert names >= TRADE_OFFS.keys()
    assert {
        name for name in names if name.startswith("raft_") and name.endswith("_ms")
    } <= TRADE_OFFS.keys()


def test_reloadable_raft_settings_match_the_library() -> None:
    ours = {
        row.name.removeprefix("raft_")
        for row in SETTINGS
        if row.name.startswith("raft_") and row.reloadable
    }
    assert ours == raft_config.RELOADABLE
    assert not any(row.secret for row in SETTINGS if row.reloadable)


@pytest.mark.parametrize("scale", ["0.1", "0.5", "1", "1.7", "3.33", "50"])
def test_time_scale_setting_yields_valid_raft_timeouts(scale: str) -> None:
    """The Raft library requires the timeouts to be multiples of the tick."""
    values = load(
        {"KVORUM_TIME_SCALE": scale, "KVORUM_RAFT_PROPOSAL_TIMEOUT_MS": "600000"}
    ).raft_values
    built = raft_config.RaftConfig(**values)
    assert (built.heartbeat_ticks, built.election_ticks) == (5, 25)


@pytest.mark.parametrize(
    ("text", "value"), [("true", True), ("false", False), ("1", True), ("0", False)]
)
def test_boolean_settings_accept_the_same_spellings(text: str, value: bool) -> None:
    switches = [row for row in SETTINGS if row.kind is bool]
    https = {  # without it, clients need HTTP
        "KVORUM_API_TLS_BIND": "127.0.0.1:8543",
        "KVORUM_API_TLS_CERT": "a",
        "KVORUM_API_TLS_KEY": "b",
    }
    assert len(switches) > 1
    for row in switches:
        assert getattr(load({**https, row.variable: text}), row.name) is value
    with pytest.raises(SettingsInvalid, match="allowed: true or false"):
        load({switches[0].variable: "yes"})


@pytest.mark.parametrize("service", ["KVORUM", "KVORUM_API", "KVORUM_0"])
def test_variables_of_kubernetes_are_ignored(service: str) -> None:
    """Variables injected for a Service named kvorum are ignored, but typos are still rejected."""
    variables = {
        "SERVICE_HOST": "10.0.0.1",
        "SERVICE_PORT": "8500",
        "SERVICE_PORT_HTTP_API": "8500",
        "PORT": "tcp://10.0.0.1:8500",
        "PORT_8500_TCP": "tcp://10.0.0.1:8500",
        "PORT_8500_TCP_PROTO": "tcp",
        "PORT_53_UDP_ADDR": "10.0.0.1",
    }
    environ = {f"{service}_{name}": value for name, value in variables.items()}
    (problem,) = problems_of(environ | {f"{service}_PORT": "8500"})
    assert problem.startswith(f"{service}_PORT: no such setting")
    assert load(environ) == load({})


@pytest.mark.parametrize(
    ("variable", "value"),
    [
        ("KVORUM_ACL_INITIAL_MANAGEMENT_FILE", "hunter2"),
        ("KVORUM_REDIS_URL_FILE", "redis://:hunter2@cache/0"),
        ("KVORUM_PEER_TLS_KEY", "-----BEGIN PRIVATE KEY-----\nhunter2"),
        ("KVORUM_API_TLS_KEY", "LS0tLS1CRUdJTihunter2"),
        ("KVORUM_BACKUP_KEY_FILE", "AGE-SECRET-KEY-1hunter2"),
    ],
)
def test_a_credential_in_place_of_a_path_is_not_quoted(variable: str, value: str) -> None:
    (problem,) = problems_of({variable: value})
    assert variable in problem
    assert "hunter2" not in problem
