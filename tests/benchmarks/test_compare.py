"""Tests for the benchmark comparison's requests, rounds, report, and CLI, without servers."""

import re
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from itertools import islice
from pathlib import Path
from unittest.mock import Mock
from uuid import UUID

import pytest

from benchmarks import acl
from benchmarks.compare import bulk, dialects, failover, main, rows
from benchmarks.compare.rows import ROWS, Run, Sample
from benchmarks.compare.systems import InvalidMeasurement
from benchmarks.compare.variants import KEYS, VARIANTS
from kvorum import Client
from service.store import page_cache
from tests.support.stub_server import OK_RESPONSE, Stub

NAMES = KEYS[:100]


def headers_of(request: bytes) -> dict[str, str]:
    lines = request.partition(b"\r\n\r\n")[0].decode().split("\r\n")[1:]
    return dict(line.split(": ", 1) for line in lines)


def sample(figure: float) -> Sample:
    """Return a run whose rate and latencies all have the given value."""
    return Sample(figure, figure, figure, figure, 0.1)


@pytest.mark.parametrize("name", ROWS)
def test_generated_requests_have_the_right_content_length(name: str) -> None:
    """A wrong length would make a server wait, or read the next request as a body."""
    for request in islice(ROWS[name].requests(dialects.Kvorum(), NAMES), 20):
        length = int(headers_of(request).get("Content-Length", 0))
        assert length == len(request.partition(b"\r\n\r\n")[2])


@pytest.mark.parametrize("dialect", [dialects.Kvorum(), dialects.Consul(), dialects.Etcd()])
@pytest.mark.parametrize("name", ["put64", "real64", "txn64"])
def test_every_generated_write_has_a_new_value(dialect: dialects.Dialect, name: str) -> None:
    """No two writes end with the same value, even in different runs."""
    runs = [islice(ROWS[name].requests(dialect, NAMES), 100) for _ in range(2)]
    assert len({request[-180:] for run in runs for request in run}) == 200


def test_a_benchmark_write_has_the_same_headers_as_the_python_client() -> None:
    """The header order matches too, and each write has a fresh UUIDv7."""
    with Stub(
        lambda number: (
            [OK_RESPONSE] if b"\r\n\r\nv" in b"".join(stub.requests[: number + 1]) else [b""]
        )
    ) as stub:
        address = f"http://127.0.0.1:{stub.address[1]}"
        with closing(Client(address, token=acl.TOKEN, environ={})) as client:
            client._node.record_write(1)  # the first write would also ask for the cluster's id
            client.put("a", b"v", author="me", reason="why")
    writes = [headers_of(request) for request in islice(dialects.Kvorum().real_put(NAMES), 100)]
    assert list(writes[0]) == list(headers_of(b"".join(stub.requests)))
    keys = [UUID(headers["Idempotency-Key"]) for headers in writes]
    assert ({key.version for key in keys}, len(set(keys))) == ({7}, 100)


@pytest.mark.parametrize("name", ["put64", "real64", "txn64", "schema64"])
def test_twenty_teams_write_only_their_own_keys(name: str) -> None:
    """A single token would hide the cost of enforcing history quotas."""
    used = set()
    for request in islice(ROWS[name].requests(dialects.Kvorum(), KEYS), 400):
        (team,) = set(re.findall(rb"/(t\d\d-)", request))
        assert headers_of(request)["X-Consul-Token"] == acl.TEAMS[team]
        used.add(team)
    assert len(used) == 20


@pytest.mark.parametrize("name", ["put64", "real64", "txn64"])
def test_variants_change_the_tokens_shares_and_the_size_of_values(name: str) -> None:
    """Trimming takes a different path for each of these."""

    def sample_of(variant: str, count: int) -> list[bytes]:
        setup = VARIANTS[variant]
        return list(
            islice(ROWS[name].requests(dialects.Kvorum(setup.value_bytes), setup.keys), count)
        )

    def shares(variant: str) -> list[int]:
        tokens = (headers_of(request)["X-Consul-Token"] for request in sample_of(variant, 400))
        return sorted(Counter(tokens).values())

    assert shares("one-token") == [400]
    smallest, *_, largest = shares("unequal-tokens")
    assert largest > 10 * smallest
    (request,) = sample_of("large-values", 1)
    assert int(headers_of(request)["Content-Length"]) >= 4_096 * ROWS[name].weight


def test_fill_and_scan_requests_cover_every_key_exactly_once() -> None:
    """A scan visits every key before repeating one, which defeats a small cache."""
    dialect = dialects.Consul()
    filled = re.findall(rb'"Key":"(.*?)"', b"".join(dialect.fill(NAMES)))
    scanned = re.findall(rb"/v1/kv/(\S+)", b"".join(islice(dialect.scan(NAMES), len(NAMES))))
    assert sorted(filled) == sorted(scanned) == sorted(NAMES)


def test_first_listings_cover_the_same_keys_but_overflow_the_page_cache() -> None:
    requests = b"".join(islice(bulk.first_listings(dialects.Kvorum(), bulk.NAMES), 100))
    prefixes = set(re.findall(rb"/v1/kv/(\S+)\?recurse", requests))
    assert all(bulk.FOLDER.startswith(prefix) for prefix in prefixes)
    assert len(prefixes) * len(bulk.NAMES) * dialects.VALUE_BYTES > 2 * page_cache.BYTES_MAX


def test_only_the_listings_are_timed_when_they_alternate_with_writes() -> None:
    system = Mock(dialect=dialects.Kvorum())
    system.send = lambda requests, _: Mock(latencies=[request[:3] for request in requests])
    assert bulk.list_after_writes(system, 1) == [b"GET"] * bulk.LISTINGS


def test_systems_are_measured_in_turn_and_a_failure_spoils_only_one_result() -> None:
    """The first round is a warm-up. Ratios are computed per pair of runs."""
    order: list[str] = []

    def side(name: str, rates: Iterator[float]) -> tuple[str, Run]:
        def run(_seconds: float) -> Sample:
            order.append(name[0])
            if (rate := next(rates, None)) is None:
                raise InvalidMeasurement("3 requests failed")
            return sample(rate)

        return name, run

    sides = [side("a", iter([1, 50, 10])), side("kvorum", iter([1, 100, 30])), side("b", iter([1]))]
    result = rows.alternate(ROWS["put64"], sides, 2, 1.0, lambda: None)
    assert "".join(order) == "bka" + "akb" + "ka"
    assert (result.ratios("a"), result.void) == ([2, 3], {"b": "3 requests failed"})


def test_the_write_gap_ignores_earlier_pauses_and_the_old_leaders_last_responses() -> None:
    assert failover.write_gap([0, 50, 52, 53, 73, 74], killed=51) == 20


@pytest.mark.parametrize("first_value", [None, b"something else"])
def test_a_failover_fails_if_an_acknowledged_write_is_missing_or_changed(
    monkeypatch: pytest.MonkeyPatch, first_value: bytes | None
) -> None:
    """Rejected and unanswered writes may be missing, and responses can arrive in any order."""
    system = Mock()

    async def write_four_keys(_: object, load: failover.Writes) -> None:
        lost, kept, rejected, unanswered = (Mock(since=1.0) for _ in range(4))
        for connection in (lost, kept, rejected, unanswered):
            load.ask(connection, 1.0)
        load.answered(rejected, good=False)
        load.answered(kept, good=True)
        load.answered(lost, good=True)
        first, second = (call.args for call in system.dialect.write.call_args_list[:2])
        changed = {first[0]: first_value} if first_value else {}
        system.read_all.return_value = dict([second]) | changed

    monkeypatch.setattr(failover, "settle", Mock())
    monkeypatch.setattr(failover, "_kill_under_load", write_four_keys)
    with pytest.raises(InvalidMeasurement, match="lost 1 of 2 acknowledged writes"):
        failover.measure(system)


def test_prefilling_is_on_by_default_except_for_quick_runs_and_checkouts(tmp_path: Path) -> None:
    (tmp_path / ".venv/bin").mkdir(parents=True)
    (tmp_path / ".venv/bin/kvorum").touch()
    checkout = ["--peers", f"checkout:{tmp_path}"]
    lines = [[], ["--no-fill"], ["--quick"], checkout, [*checkout, "--fill"]]
    assert [main.parse(words).fill for words in lines] == [True, False, False, False, True]


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("--peers etcd", "set ETCD_BIN"),
        ("--peers checkout:/nowhere", "run `make setup`"),
        ("--peers redis", "unknown peer 'redis'"),
        ("--only put2", "unknown workload 'put2'"),
        ("--pairs 0", "must be positive"),
    ],
)
def test_wrong_options_are_explained(
    words: str, message: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("ETCD_BIN", "/nowhere")
    with pytest.raises(SystemExit, match=r"^2$"):
        main.parse(words.split())
    assert message in capsys.readouterr().err
