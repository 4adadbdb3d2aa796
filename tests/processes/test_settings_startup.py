"""Which settings a new process starts with, and when it refuses to start, against one real node."""

import json
import os
import random
import re
import shlex
import shutil
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from dataclasses import asdict, dataclass, make_dataclass, replace
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
import requests
from pydantic import Field
from pydantic_settings import BaseSettings

import kvorum
from kvorum import Client, ClientError, Invalid, PermissionDenied, Settings
from kvorum.cli.main import run
from kvorum.live import first_read
from kvorum.live.pydantic_source import KvorumSource
from kvorum.live.remote import Remote
from tests.support.closed_port import CLOSED_ADDRESS
from tests.support.cluster import Node, free_ports, running
from tests.support.live_shop import ACL, MANAGEMENT, QUICK, Shop, kill_group
from tests.support.polling import wait_until

pytestmark = [pytest.mark.processes]

SECRET = "hunter2"


@dataclass(frozen=True)
class Config:
    """The current release's settings."""

    database: str = ""
    banner: str = ""
    pool: int = 1
    days: int = 1


@dataclass(frozen=True)
class Stricter(Config):
    """A release that adds a validator, which doesn't say which key it rejects."""

    def __post_init__(self) -> None:
        if self.pool > 20:
            raise ValueError("too many connections")


@dataclass(frozen=True)
class Older:
    """A release with a field that later ones dropped, and no ``days``."""

    database: str = ""
    pool: int = 1
    log: bool = False


Stricter.__qualname__ = Older.__qualname__ = "Config"  # releases of one class share a cache
Stricter.__name__ = "Config"  # and a group, if they have the same fields


class Fleet(Shop):
    """An application whose hosts each have a disk cache."""

    def launch(
        self, model: type = Config, host: str = "", token: str | None = None, **options: Any
    ) -> Settings[Any]:
        """Start a process on ``host``, or on a new host."""
        client = self.stack.enter_context(Client(self.relay.address, token, environ={}))
        host = host or uuid4().hex
        defaults = {"prefix": self.prefix, "name": host, "timings": QUICK}
        return self.stack.enter_context(
            kvorum.settings(
                model, client=client, copy_dir=self.directory / host, **defaults | options
            )
        )

    def refusal(self, *arguments: Any, **options: Any) -> str:
        """Return the error of a process that can't start."""
        with pytest.raises(Invalid) as caught:
            self.launch(*arguments, **options)
        assert SECRET not in str(caught.value)
        return str(caught.value)

    def settle(self, count: int) -> None:
        """Wait until ``count`` running instances have accepted or rejected the latest change."""
        wait_until(
            lambda: (
                count == sum(row["State"] in {"current", "rejected"} for row in self.clients())
                and all(row["State"] != "behind" for row in self.clients())
            ),
            "the instances have reported",
        )

    def follow_advice(self, message: str, value: str = "") -> None:
        """Run the commands at the end of an error message."""
        for command in message.rpartition("run: ")[2].split("; "):
            words = [value if word == "VALUE" else word for word in shlex.split(command)[1:]]
            words += ["--yes"] * (words[0] == "rollback")
            previous = signal.getsignal(signal.SIGTERM)
            assert run([*words, "--http-addr", self.node.url]) == 0
            signal.signal(signal.SIGTERM, previous)

    def new_token(self) -> dict[str, str]:
        """Create a token."""
        return self.admin.call("PUT", "/v1/acl/token", {})

    def revoke(self, token: dict[str, str]) -> None:
        """Delete a token."""
        self.admin.call("DELETE", f"/v1/acl/token/{token['AccessorID']}")

    def answer_with(self, status: int) -> None:
        """Replace the node with a server that answers every request with an error page."""

        class Page(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self.send_error(status)

            def log_message(self, *_arguments: object) -> None:
                pass

        server = self.stack.enter_context(HTTPServer(("127.0.0.1", 0), Page))
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        self.stack.callback(server.shutdown)
        self.relay.redirect_to(f"http://127.0.0.1:{server.server_port}")


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    """Start a node that allows anonymous access to all keys."""
    with running(tmp_path_factory.mktemp("startup"), 1, ACL) as cluster:
        url = f"{cluster.nodes[0].url}/v1/settings?prefix=a"
        wait_until(lambda: requests.get(url, timeout=30).ok, "the history has begun")
        yield cluster.nodes[0]


@pytest.fixture
def fleet(node: Node, tmp_path: Path) -> Iterator[Fleet]:
    """A new prefix with valid keys."""
    with ExitStack() as stack:
        made = Fleet(node, tmp_path, stack)
        made.write(database="old", pool=5)
        yield made


@pytest.mark.gate
def test_a_stricter_release_refuses_to_go_back_to_an_old_database(fleet: Fleet) -> None:
    """This holds on a new host and on one that ran the previous release, and the advice works."""
    with fleet.launch(host="web") as previous:
        fleet.write(pool=50)
        fleet.write(database=SECRET)
        wait_until(lambda: previous.current.database == SECRET, "the database moves")
    for host in "web", "new":
        message = fleet.refusal(Stricter, host)
        assert "too many connections" in message
        assert f"would undo the changes to '{fleet.prefix}database'" in message
    fleet.follow_advice(message, "20")
    assert fleet.launch(Stricter, "web").current == Stricter(SECRET, pool=20)


@pytest.mark.gate
def test_a_release_that_is_rolled_back_does_not_return_to_its_old_values(fleet: Fleet) -> None:
    fleet.launch(Older, "web").close()
    with fleet.launch(Config, "web") as newer:
        fleet.write(log="verbose")
        fleet.write(database="new")
        wait_until(lambda: newer.current.database == "new", "the database moves")
    assert fleet.refusal(Older, "web").startswith("log must be")


@pytest.mark.gate
@pytest.mark.parametrize("host", ["web-1", "new"])
@pytest.mark.parametrize("later", [{}, {"database": "new"}], ids=["latest", "earlier"])
def test_values_that_a_running_instance_accepted_are_not_a_typo(
    fleet: Fleet, host: str, later: dict[str, str]
) -> None:
    """Neither an old cache nor another zone's label changes that, and the advice works."""
    fleet.launch(Stricter, "web-1").close()
    fleet.launch(host="web-2", group="east")
    revision = fleet.write(pool=50)
    revision = fleet.write(**later) if later else revision
    fleet.listed(State="current", Index=revision)
    with pytest.raises(Invalid, match=f"'web-2' is already running revision {revision}") as caught:
        fleet.launch(Stricter, host)
    fleet.follow_advice(str(caught.value), "20")
    assert fleet.launch(Stricter, host).current.database == later.get("database", "old")


@pytest.mark.gate
@pytest.mark.parametrize(
    "names", [["database"], ["database", "pool"], [*asdict(Config()), "color"]], ids=len
)
def test_an_old_cache_does_not_count_behind_a_release_with_other_fields(
    fleet: Fleet, names: list[str]
) -> None:
    """That may also be another application, so it doesn't stop a process after a typo alone."""
    fleet.launch(Stricter, "web-1").close()
    fleet.launch(make_dataclass("Config", [(name, str, "") for name in names]), "web-2")
    fleet.listed(State="current", Index=fleet.write(pool=50))
    with fleet.launch(Stricter, "web-1") as settings:
        assert settings.current == Stricter("old", pool=5)
    fleet.listed(State="current", Index=(revision := fleet.write(database="new")))
    with pytest.raises(Invalid, match=f"'web-2' is already running revision {revision}") as caught:
        fleet.launch(Stricter, "web-1")
    fleet.follow_advice(str(caught.value), "20")
    assert fleet.launch(Stricter, "web-1").current == Stricter("new", pool=20)


@pytest.mark.gate
def test_a_pydantic_source_does_not_start_behind_a_running_instance(fleet: Fleet) -> None:
    class Job(BaseSettings):
        database: str = ""
        banner: str = ""
        pool: int = Field(1, le=20)
        days: int = 1

    source = KvorumSource(Job, fleet.prefix, client=fleet.admin, copy_dir=fleet.directory / "job")
    assert source()["database"] == "old"
    fleet.launch()
    fleet.write(pool=50)
    fleet.listed(State="current", Index=fleet.write(database="new"))
    with pytest.raises(Invalid, match="would undo the changes to"):
        source()


@pytest.mark.gate
def test_another_application_that_accepts_a_typo_does_not_stop_a_restart(fleet: Fleet) -> None:
    """It may have another class, or a prefix that overrides the typo."""
    fleet.admin.put(layer := f"{uuid4().hex}/pool", "3")
    fleet.launch(make_dataclass("Reports", [("database", str)]))
    fleet.launch(make_dataclass("Mailer", [(name, str, "") for name in asdict(Config())]))
    fleet.launch(prefix=[fleet.prefix, layer.removesuffix("pool")])
    fleet.launch(host="web").close()
    fleet.write(pool="5O")
    fleet.settle(3)
    with fleet.launch() as settings:
        assert settings.current == Config("old", pool=5)
    fleet.write(database="new")
    fleet.settle(3)
    for host in "web", "new":
        assert fleet.launch(host=host).current == Config("old", pool=5)


SHELL = """
import dataclasses, sys, kvorum
fields = [("database", str, ""), ("banner", str, ""), ("pool", int, 1), ("days", int, 1)]
model = dataclasses.make_dataclass("Config", fields)
with kvorum.settings(model, sys.argv[1], timings=kvorum.Timings(60, 60)):
    sys.stdin.read()
"""


@pytest.mark.gate
@pytest.mark.parametrize("is_registered", [True, False])
def test_an_unregistered_shell_does_not_stop_a_registered_service(
    fleet: Fleet, is_registered: bool
) -> None:
    """If neither has registered, the one that accepted the value may be the real service."""
    environ = {"KVORUM_HTTP_ADDR": fleet.node.url, "KVORUM_COPY_DIR": str(fleet.directory)}
    command = [sys.executable, "-c", SHELL, fleet.prefix]
    fleet.stack.enter_context(subprocess.Popen(command, env=environ, stdin=subprocess.PIPE))
    if is_registered:
        kvorum.register()
    fleet.launch(Stricter)
    fleet.write(pool=50)
    fleet.settle(2)
    if is_registered:
        assert fleet.launch(Stricter).current == Stricter("old", pool=5)
    else:
        assert "too many connections" in fleet.refusal(Stricter)


@pytest.mark.gate
@pytest.mark.parametrize("other", ["banner_v2", "BANNER"])
def test_a_similar_key_does_not_keep_a_deleted_one_in_effect(fleet: Fleet, other: str) -> None:
    """Nor does it stop a restart, or a new host that has to skip a typo."""
    fleet.prefix += "flags/"
    fleet.write(banner="sale", **{other: "next"})
    with fleet.launch(host="web") as settings:
        fleet.admin.delete(f"{fleet.prefix}banner")
        wait_until(lambda: settings.current == Config(), "the banner is gone")
    with fleet.launch(host="web") as settings:
        assert (settings.current, settings.source) == (Config(), "cluster")
    fleet.write(pool="5O")
    fleet.settle(0)
    assert fleet.launch().current == Config()


@pytest.mark.gate
def test_a_start_waits_for_an_empty_token_file(
    fleet: Fleet, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The denial stands for as long as the file is empty, even with a disk cache."""
    with running(tmp_path, 1, ACL | {"KVORUM_ACL_DEFAULT_POLICY": "deny"}) as cluster:
        url, path = cluster.nodes[0].url, tmp_path / "token"
        admin = fleet.stack.enter_context(Client(url, MANAGEMENT, environ={}))
        wait_until(lambda: admin.put("a/pool", "2"), "ACLs are ready", ignore=(ClientError,))

        def load(timings: kvorum.Timings) -> Config:
            path.write_text("")
            with (
                Client(url, environ={"KVORUM_HTTP_TOKEN_FILE": str(path)}) as client,
                kvorum.settings(
                    Config, "a/", client=client, copy_dir=tmp_path, timings=timings
                ) as it,
            ):
                return it.current

        with monkeypatch.context() as patch:  # the token arrives after the first denial
            patch.setattr(first_read, "jitter", lambda *_: path.write_text(MANAGEMENT) and 0)
            assert load(QUICK).pool == 2

        def stall(*_: object) -> None:
            path.write_text(MANAGEMENT)
            has_started.wait()
            raise ClientError("timed out")

        with monkeypatch.context() as patch:  # the token arrives while a retry is stalled
            has_started = threading.Event()
            patch.setattr(
                first_read, "jitter", lambda *_: patch.setattr(Remote, "read_from", stall) or 0
            )
            try:
                assert load(replace(QUICK, start_seconds=5)).pool == 2
            finally:
                has_started.set()
        monkeypatch.setattr(first_read, "jitter", lambda *_: 5)  # no time for the last attempt
        with pytest.raises(ClientError, match="failed to load settings") as caught:
            load(replace(QUICK, start_seconds=5))
        assert caught.value.status == 403


@pytest.mark.gate
def test_a_refusal_names_every_rejected_key(fleet: Fleet) -> None:
    """One run of its commands is enough, whether or not there's a valid revision."""
    fleet.write(pool=SECRET)
    fleet.write(days=SECRET, database="new")
    fleet.write(**{"eu/pool": SECRET, "eu/days": SECRET})
    for prefix in fleet.prefix, f"{fleet.prefix}eu/":
        message = fleet.refusal(prefix=prefix)
        assert "pool must be an integer" in message
        assert "days must be an integer" in message
        fleet.follow_advice(message, "7")
        assert fleet.launch(prefix=prefix).current.days == 7


@pytest.mark.gate
@pytest.mark.parametrize(("model", "typo"), [(Config, "5O"), (Stricter, 50)])
def test_a_typo_alone_does_not_stop_a_new_host(fleet: Fleet, model: type, typo: object) -> None:
    """Neither does a failed correction, or a change to a key that the application ignores."""
    fleet.write(pool=typo)
    fleet.write(pool=f"{typo}0", heartbeat=1)
    settings = fleet.launch(model)
    assert (settings.current, settings.source) == (model("old", pool=5), "history")


@pytest.mark.gate
@pytest.mark.parametrize("revisions_max", [first_read.REVISIONS_MAX, 1])
def test_a_new_host_joins_the_instances_that_hold_back_a_typo(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch, revisions_max: int
) -> None:
    """It finds their revision even if that's too far back to search for."""
    monkeypatch.setattr(first_read, "REVISIONS_MAX", revisions_max)
    with fleet.launch(host="web"):
        fleet.write(pool="5O")
        fleet.write(database="new")
        fleet.settle(1)
        with fleet.launch() as settings:
            assert settings.current == Config("old", pool=5)
    fleet.settle(0)
    assert "pool must be an integer" in fleet.refusal()
    assert fleet.launch(host="web").current == Config("old", pool=5)


@pytest.mark.gate
def test_an_accidental_recursive_delete_is_held_back(fleet: Fleet) -> None:
    """A host that has no cache and no running peer is told how to undo the delete."""
    fleet.launch(host="web").close()
    fleet.admin.delete_tree(fleet.prefix)
    message = fleet.refusal()
    with fleet.launch(host="web") as settings:
        assert settings.current == Config("old", pool=5)
    fleet.follow_advice(message)
    assert fleet.launch().current == Config("old", pool=5)


@pytest.mark.gate
@pytest.mark.parametrize("layer", ["-override/", "/override/"], ids=["separate", "nested"])
def test_the_last_key_of_a_prefix_stays_gone_once_it_expires(fleet: Fleet, layer: str) -> None:
    """This covers running and new processes, later changes, and the disk cache."""
    layers = [fleet.prefix, fleet.prefix.rstrip("/") + layer]
    fleet.admin.put(f"{layers[1]}banner", "closed")
    fleet.launch(host="stopped", prefix=layers).close()
    with fleet.launch(host="running", prefix=layers) as settings:
        fleet.admin.put(f"{layers[1]}banner", "closed", ttl=1)
        wait_until(lambda: not settings.current.banner, "the banner expires")
        fleet.write(database="new")
        wait_until(lambda: settings.current.database == "new", "a later change arrives")
        fleet.listed(State="current", Index=settings.index)  # it's cached after it's applied
    for host in "stopped", "new":
        with fleet.launch(host=host, prefix=layers) as settings:
            assert (settings.current, settings.source) == (Config("new", pool=5), "cluster")
    fleet.relay.redirect_to(CLOSED_ADDRESS)
    assert fleet.launch(host="running", prefix=layers).current == Config("new", pool=5)


@pytest.mark.gate
def test_a_revoked_token_cannot_start_from_the_disk_cache(fleet: Fleet) -> None:
    token = fleet.new_token()
    fleet.launch(host="web", token=token["SecretID"]).close()
    fleet.revoke(token)
    with pytest.raises(PermissionDenied, match="failed to load settings"):
        fleet.launch(host="web", token=token["SecretID"])


@pytest.mark.gate
@pytest.mark.parametrize("variable", ["KVORUM_HTTP_TOKEN", "CONSUL_HTTP_TOKEN_FILE"])
def test_a_denial_says_where_the_token_came_from(fleet: Fleet, variable: str) -> None:
    (path := fleet.directory / "token").write_text(secret := str(uuid4()))
    environ = {variable: str(path) if variable.endswith("FILE") else secret}
    advice = f"came from .*{variable}.*kvorum acl token create"
    with Client(fleet.node.url, environ=environ) as client:
        with pytest.raises(PermissionDenied, match=advice) as caught:
            kvorum.settings(Config, fleet.prefix, client=client, copy_dir=fleet.directory)
        assert secret not in str(caught.value)


@pytest.mark.gate
def test_the_source_is_stale_until_a_revoked_token_is_replaced(fleet: Fleet) -> None:
    token = fleet.new_token()
    (path := fleet.directory / "token").write_text(token["SecretID"])
    with (
        Client(fleet.node.url, environ={"KVORUM_HTTP_TOKEN_FILE": str(path)}) as client,
        kvorum.settings(
            Config, fleet.prefix, client=client, copy_dir=fleet.directory, timings=QUICK
        ) as settings,
    ):
        fleet.revoke(token)
        wait_until(lambda: settings.source == "stale", "the process notices")
        fleet.write(database="new")
        path.write_text(fleet.new_token()["SecretID"])
        wait_until(lambda: settings.source == "cluster", "the process reconnects")
        assert settings.current.database == "new"


@pytest.mark.gate
def test_a_403_from_a_proxy_or_a_rebuilt_cluster_is_an_outage(fleet: Fleet) -> None:
    fleet.launch(host="web").close()
    (path,) = fleet.directory.glob("web/*.json")
    path.write_text(json.dumps(json.loads(path.read_text()) | {"Cluster": "lost"}))
    assert fleet.launch(host="web", token=str(uuid4())).source == "copy"
    fleet.answer_with(403)
    assert fleet.launch(host="web").source == "copy"


@pytest.mark.gate
def test_a_large_prefix_loads(fleet: Fleet) -> None:
    fleet.launch(host="web").close()
    for number in range(13):
        fleet.write(database=number, **{f"unused/{number}": "x" * 380_000})
    with fleet.launch(host="web") as settings:
        assert (settings.current.database, settings.source) == ("12", "cluster")


@pytest.mark.gate
def test_a_short_job_uses_its_latest_values_in_an_outage(fleet: Fleet) -> None:
    for database in "first", "second":
        fleet.write(database=database)
        fleet.launch(host="cron").close()
    fleet.relay.redirect_to(CLOSED_ADDRESS)
    assert fleet.launch(host="cron").current.database == "second"


@pytest.mark.gate
@pytest.mark.parametrize("seed", [141])
def test_processes_only_run_keys_that_were_stored_together(fleet: Fleet, seed: int) -> None:
    """Random histories, releases, and restarts never mix revisions or take a fleet down."""
    print(f"seed {seed}")  # noqa: T201 - to reproduce a failure
    for number in range(int(os.environ.get("KVORUM_TEST_HISTORIES", "6"))):
        fleet.prefix = f"{uuid4().hex}/"
        History(fleet, random.Random(f"{seed}-{number}")).check()


class History:
    """A random series of writes and restarts.

    :ivar stored: the keys after each change, by revision.
    """

    def __init__(self, fleet: Fleet, rng: random.Random) -> None:
        self.fleet, self.rng = fleet, rng
        self.keys: dict[str, object] = {}
        self.stored: dict[int, dict[str, object]] = {}
        self.running: dict[str, Settings[Any]] = {}
        self.used: list[Any] = []

    def check(self) -> None:
        """Run the history. Then fix the keys, make a typo, and restart the fleet."""
        self.write_valid()
        for _ in range(12):
            self.rng.choice([self.write_one, self.write_one, self.delete, self.restart])()
        model = self.rng.choice([Config, Stricter, Older])
        self.stop(*self.running)
        self.write_valid()
        for host in "ab":
            self.start(model, host)
        expected = self.running["a"].current
        self.write(pool="5O")
        self.write(database=uuid4().hex)
        for host in "ab":
            self.stop(host)
            self.fleet.settle(1)
            assert self.start(model, self.rng.choice([host, f"new-{host}"])).current == expected
        self.stop(*self.running)
        for value in self.used:
            assert value in [expected_settings(type(value), keys) for keys in self.stored.values()]

    def write(self, **values: object) -> None:
        self.keys |= values
        self.stored[self.fleet.write(**values)] = dict(self.keys)

    def write_valid(self) -> None:
        self.write(database=uuid4().hex, pool=self.rng.randint(1, 20), days=9, log="true")

    def write_one(self) -> None:
        choices = {
            "database": [uuid4().hex],
            "pool": [self.rng.randint(1, 20), self.rng.randint(21, 99), "5O"],
            "days": [self.rng.randint(1, 99), "9O"],
            "log": ["true", "false", "verbose"],
        }
        names = self.rng.sample(sorted(choices), self.rng.choice([1, 1, 2]))
        self.write(**{name: self.rng.choice(choices[name]) for name in names})

    def delete(self) -> None:
        if (name := self.rng.choice(["", *self.keys])) and self.keys.pop(name):
            self.fleet.admin.delete(self.fleet.prefix + name)
        else:
            self.keys = {}
            self.fleet.admin.delete_tree(self.fleet.prefix)
        self.stored[self.fleet.admin.index] = dict(self.keys)

    def restart(self) -> None:
        model, host = self.rng.choice([Config, Stricter, Older]), self.rng.choice("abc")
        self.stop(host)
        is_new = not (self.running or (self.fleet.directory / self.host(host)).exists())
        if is_new:
            self.fleet.settle(0)
        current = expected_settings(model, self.keys)
        try:
            value = self.start(model, host).current
        except Invalid:
            assert current is None
            return
        assert current in {None, value}
        if is_new:  # no model rejects a database, so nothing justifies an old one
            assert value.database == self.keys.get("database", "")

    def host(self, name: str) -> str:
        return self.fleet.prefix.replace("/", name)

    def start(self, model: type, host: str) -> Settings[Any]:
        timings = replace(QUICK, cache_delay_seconds=0)
        settings = self.running[host] = self.fleet.launch(model, self.host(host), timings=timings)
        self.used.append(settings.current)
        settings.on_change(lambda _old, new: self.used.append(new))
        return settings

    def stop(self, *hosts: str) -> None:
        for host in set(hosts) & set(self.running):
            self.running.pop(host).close()


def expected_settings(model: type, keys: dict[str, Any]) -> Any:
    """Return the settings that the keys stand for, or None if they're invalid."""
    defaults = asdict(model())
    parsers: Any = {str: str, int: int, bool: {"true": True, "false": False}.__getitem__}
    with suppress(ValueError, KeyError):
        fields = defaults.keys() & keys.keys()
        values = {name: parsers[type(defaults[name])](keys[name]) for name in fields}
        return model(**values) if keys else None
    return None


WEB_APP = """
import dataclasses, os, kvorum
rejected = open("rejected").read().split() if os.path.exists("rejected") else []

@dataclasses.dataclass
class Config:
    database: str

    def __post_init__(self):
        if self.database in rejected:
            raise kvorum.Invalid("database", "is not allowed")

settings = kvorum.settings(Config, os.environ["PREFIX"], timings=kvorum.Timings(60, 60))

@settings.on_change
def connect(old, new):
    if new.database == "bad":
        raise kvorum.Invalid("database", "is unreachable")

def application(environ, respond):
    respond("200 OK", [])
    return [f"{os.getpid()} {settings.current.database}".encode()]
"""
GUNICORN = f"{sys.executable} -m gunicorn -c python:kvorum.gunicorn --no-control-socket web -b"
UWSGI = (
    f"uwsgi_python3 --module web --virtualenv {sys.prefix} --master --need-app --enable-threads"
    " --lazy-apps --http-socket"
)


class Server:
    """A web server with one worker."""

    def __init__(self, fleet: Fleet, command: str, token: str = MANAGEMENT) -> None:
        (fleet.directory / "web.py").write_text(WEB_APP)
        self._workers: set[int] = set()
        self._address = f"127.0.0.1:{free_ports(1)[0]}"
        environ = {
            "PATH": os.environ["PATH"],
            "PREFIX": fleet.prefix,
            "KVORUM_HTTP_ADDR": fleet.node.url,
            "KVORUM_HTTP_TOKEN": token,
            "KVORUM_COPY_DIR": str(fleet.directory),
        }
        words = [*command.split(), self._address]
        self.process = fleet.stack.enter_context(
            subprocess.Popen(words, cwd=fleet.directory, env=environ, process_group=0)
        )
        fleet.stack.callback(kill_group, self.process.pid)

    def ask(self, other_than: int = 0) -> tuple[int, str]:
        """Return a worker's process ID and database."""

        def answer() -> tuple[int, str] | None:
            assert self.process.poll() is None, "the server has stopped"
            with suppress(requests.ConnectionError):
                text = requests.get(f"http://{self._address}/", timeout=60).text
                if (match := re.fullmatch(r"(\d+) (.*)", text)) and int(match[1]) != other_than:
                    self._workers.add(int(match[1]))
                    return int(match[1]), match[2]
            return None

        return wait_until(answer, "a worker responds")

    def reload(self) -> str:
        """Reload the server, and return a new worker's database."""
        old_workers = set(self._workers)
        self.process.send_signal(signal.SIGHUP)
        wait_until(lambda: self.ask()[0] not in old_workers, "a new worker responds")
        return self.ask()[1]

    def replace_worker(self) -> str:
        """Kill the worker, and return its replacement's database."""
        os.kill(worker := self.ask()[0], signal.SIGKILL)
        return self.ask(other_than=worker)[1]


@pytest.mark.parametrize("command", [GUNICORN, UWSGI], ids=["gunicorn", "uwsgi"])
def test_a_server_can_replace_a_worker_after_its_token_is_revoked(
    fleet: Fleet, command: str
) -> None:
    """Adding a worker and reloading are safe too."""
    if not shutil.which(command.split(maxsplit=1)[0]) or (
        command == UWSGI and f"3.{sys.version_info.minor}." not in uwsgi_python()
    ):
        pytest.skip("needs uWSGI for this version of Python")
    token = fleet.new_token()
    server = Server(fleet, command, token["SecretID"])
    server.ask()
    fleet.revoke(token)
    assert server.replace_worker() == "old"
    if command == GUNICORN:
        worker, _ = server.ask()
        server.process.send_signal(signal.SIGTTIN)
        assert server.ask(other_than=worker)[1] == "old"
    assert server.reload() == "old"


def test_a_reload_survives_a_typo_but_does_not_take_new_code_to_an_old_database(
    fleet: Fleet,
) -> None:
    """The server holds back the typo even though another instance has accepted it."""
    (path := fleet.directory / "rejected").write_text("typo")
    server = Server(fleet, GUNICORN)
    server.ask()
    fleet.launch(make_dataclass("Config", [("database", str)]))
    fleet.write(database="typo")
    fleet.settle(2)
    assert server.reload() == "old"
    fleet.write(database="new")
    fleet.settle(2)
    (cache,) = fleet.directory.glob("*.json")
    wait_until(lambda: "bmV3" in cache.read_text(), "the new database is cached")
    path.write_text("new typo")
    server.process.send_signal(signal.SIGHUP)
    wait_until(lambda: server.process.poll() is not None, "the reload is refused")


def uwsgi_python() -> str:
    """Return the version of Python that uWSGI was built for."""
    return subprocess.check_output(["uwsgi_python3", "--python-version"], text=True)


def test_a_preloaded_worker_does_not_use_a_value_that_a_callback_rejected(fleet: Fleet) -> None:
    """It uses what its predecessor did, rather than the values that the server started with."""
    server = Server(fleet, GUNICORN.replace(" web ", " --preload web "))
    server.ask()
    fleet.listed(State="current", Index=fleet.write(database="new"), Processes=2)
    fleet.write(database="bad")
    fleet.listed(State="rejected")
    assert server.replace_worker() == "new"
    (path,) = fleet.directory.glob("*.json")
    assert "YmFk" not in path.read_text()
    fleet.write(database="newer")
    wait_until(lambda: server.ask()[1] == "newer", "the fix arrives")
