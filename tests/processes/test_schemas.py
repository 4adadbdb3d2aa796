"""Tests for schema commands and validation under concurrent writes, on real nodes."""

import json
import signal
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path

import pytest
import requests

from kvorum import Client, SchemaViolated
from kvorum.cli.main import run
from tests.support.cluster import Cluster
from tests.support.polling import wait_until
from tests.support.schema_cases import CASES

pytestmark = pytest.mark.processes
Run = Callable[..., tuple[int, str, str]]


@pytest.fixture
def client(shared: Cluster, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    """Return a client for a cluster that supports schemas. The CLI uses the same address."""
    monkeypatch.setenv("KVORUM_HTTP_ADDR", shared.nodes[0].url)
    for node in shared.nodes:
        wait_until(lambda node=node: node.get("a?at=1").status_code != 501, "the level has risen")
    with Client() as made:
        yield made


@pytest.fixture
def kvorum(capsys: pytest.CaptureFixture[str]) -> Iterator[Run]:
    """Run the command line in this process."""
    previous = signal.getsignal(signal.SIGTERM)
    yield lambda *arguments: (run(list(map(str, arguments))), *capsys.readouterr())
    signal.signal(signal.SIGTERM, previous)


def test_cli_commands_accept_valid_values_and_refuse_schema_violations(
    client: Client, kvorum: Run, tmp_path: Path
) -> None:
    """An import that fits in one change writes nothing if any value is rejected."""
    for model, prefix in {case.model.__name__: case.prefix for case in CASES}.items():
        name = f"tests.support.schema_cases:{model}"
        assert kvorum("schema", "from", name, "--prefix", prefix)[0] == 0
    for number, case in enumerate(case for case in CASES if not case.key.endswith("/")):
        folder = tmp_path / str(number)
        file = folder / case.key
        file.parent.mkdir(parents=True)
        file.write_bytes(case.value)
        (folder / "unknown").write_text("1")
        for command in (
            ("kv", "import", folder, "--prefix", case.prefix),
            ("kv", "put", case.prefix + case.key, f"@{file}"),
            # Without instances, only a rollout's rejections can be tested.
            ("apply", folder, "--prefix", case.prefix, "--yes", *["--steps=1"] * bool(case.reason)),
        ):
            code, _out, err = kvorum(*command)
            assert code == bool(case.reason), (case, err)
            assert not case.reason or f"422: {case.refusal}\n" in err
            assert bool(list(client.entries(case.prefix))) is not bool(case.reason)
        client.delete_tree(case.prefix)
    code, _out, err = kvorum("lock", "shop/prod/pool_size", "--", "true")
    assert (code, "shop/prod/pool_size must be an integer" in err) == (1, True)


@pytest.mark.parametrize("is_strict", [False, True])
def test_renamed_secret_stays_masked_until_the_schema_is_deleted(
    client: Client, kvorum: Run, tmp_path: Path, is_strict: bool
) -> None:
    """Masking the old key doesn't make it valid, and repeating the command changes nothing."""
    prefix = f"renamed-{is_strict}/"

    def bind(name: str) -> str:
        fields = {name: {"writeOnly": True}, "size": {"type": "integer"}}
        database = {"properties": fields, "additionalProperties": not is_strict}
        (file := tmp_path / "schema.json").write_text(json.dumps({"properties": {"db": database}}))
        return kvorum("schema", "set", prefix, file)[2]

    bind("salt")
    client.put(prefix + "db/salt", "hunter2")
    assert f"stay masked: {prefix}db/salt\n" in bind("pepper")
    binding = client.schema(prefix)
    bind("pepper")
    assert client.schema(prefix) == binding
    edits = "--delete=db/salt", "--set=db/pepper=hunter2", "--set=db/size=7777"
    plan = kvorum("apply", "--prefix", prefix, *edits, "--dry-run")[1]
    assert "7777" in plan
    assert "hunter2" not in plan + kvorum("log", prefix)[1]
    assert kvorum("kv", "put", prefix + "db/salt", "other")[0] == int(is_strict)
    kvorum("schema", "delete", prefix)
    bind("pepper")
    assert "hunter2" in kvorum("log", prefix)[1]


def test_schema_commands_print_violations_and_warnings(
    client: Client, kvorum: Run, tmp_path: Path
) -> None:
    """Violations and warnings appear on standard error."""
    schema = {"properties": {"a": {"type": "integer", "maximum": 9}}}
    (file := tmp_path / "schema.json").write_text(json.dumps(schema))
    client.put("app/a", "10")
    rule = "app/a must be at most 9\n"
    assert kvorum("schema", "set", "app", file, "--mode", "warn")[2].endswith(rule)
    assert json.loads(kvorum("schema", "get", "app")[1]) == schema
    assert kvorum("schema", "list", "app")[1].split()[3:5] == ["app/", "warn"]
    assert kvorum("kv", "put", "app/a", "11")[2].count(f"kvorum: warning: {rule}") == 1
    assert rule in kvorum("revert", client.get("app/a").modify_index, "--dry-run")[2]
    assert "added a schema in warn mode" in kvorum("log", "app/")[1]
    assert [kvorum("schema", "delete", "app")[0] for _ in range(2)] == [0, 1]
    assert kvorum("schema", "get", "app")[0] == 1
    assert "can't be imported" in kvorum("schema", "from", "no_such_module:App", "--print")[2]
    assert "must be a dataclass" in kvorum("schema", "from", "json:dumps", "--print")[2]
    file.write_text("{")
    assert "is not valid JSON" in kvorum("schema", "set", "app", file)[2]


def judged(client: Client, start: int, letters: list[str]) -> Iterator[str]:
    """Return the values in the history, checking each against the schema in effect at the time."""
    allowed = ""
    upcoming = iter(letters)
    for change in sorted(client.changes("race/"), key=lambda change: change.index):
        if change.kind == "schema" and change.index > start:
            allowed = next(upcoming)
        for difference in change.keys:
            assert difference.new.value.decode().startswith(allowed), change
            yield difference.new.value.decode()
    assert next(upcoming, None) is None


def test_writes_that_race_with_schema_changes_are_always_validated(
    shared: Cluster, client: Client
) -> None:
    """The history has exactly the acknowledged values, each valid under the schema at the time."""
    stop = threading.Event()
    start = client.set_schema("race/", {}).index
    written: list[str] = []
    refused: list[str] = []

    def write(number: int) -> None:
        with Client(shared.nodes[number % 3].url) as own:
            for turn in count():
                value = f"{'ab'[turn % 2]}{number}-{turn}"
                try:
                    if number < 3:
                        own.put(f"race/{number}", value)
                    elif not shared.nodes[number % 3].put(f"race/{number}", value.encode()).ok:
                        continue  # without an idempotency key, so it can use the fast path
                    written.append(value)
                except SchemaViolated:
                    refused.append(value)
                if stop.is_set():
                    return

    letters = ["a", "b", ""] * 6
    with ThreadPoolExecutor(6) as pool:
        writers = [pool.submit(write, number) for number in range(6)]
        try:
            for letter in letters:
                if letter:
                    client.set_schema("race/", {"additionalProperties": {"pattern": f"^{letter}"}})
                else:
                    client.delete_schema("race/")
                goal = len(written) + 20
                wait_until(lambda goal=goal: len(written) >= goal, "the writers go on")
        finally:
            stop.set()
    for writer in writers:
        writer.result()
    assert sorted(judged(client, start, letters)) == sorted(written)
    assert refused


def test_no_write_follows_a_protection_even_at_a_lagging_follower(shared: Cluster) -> None:
    """Each node has a writer. All acknowledged keys exist, and the rule is the last change."""
    leader = shared.leader()
    lagging = shared.followers()[0]

    def write_until_refused(number: int) -> set[str]:
        written: set[str] = set()
        for serial in range(10_000):
            key = f"guarded/{number}/{serial}"
            if (status := shared.nodes[number].put(key, b"v").status_code) == 409:
                return written
            if status == 200:  # the pause can make an outcome unknown
                written.add(key)
        raise AssertionError("no write was refused")

    with ThreadPoolExecutor(3) as pool:
        writers = pool.map(write_until_refused, range(3))
        wait_until(lambda: all(leader.get(f"guarded/{n}/3").ok for n in range(3)), "writes")
        with lagging.paused():
            url = f"{leader.url}/v1/protection/guarded/"
            assert requests.put(url, json={"Steps": [1]}, timeout=30).ok
        assert lagging.put("guarded/late", b"v").status_code == 409
        acknowledged = set().union(*writers)
    with Client(leader.url) as client:
        assert set(client.keys("guarded/")) >= acknowledged
        assert next(client.changes("guarded/")).kind == "protection"
