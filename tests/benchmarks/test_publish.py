"""Benchmark results become the tables and chart on the performance page."""

import re
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from benchmarks.compare import chart, publish, report, results
from benchmarks.compare.report import TIMES
from benchmarks.compare.results import Failover, Measurement, Run
from benchmarks.compare.rows import ROWS, Result, Sample


def measured(name: str, ours: list[float], consul: list[float], **errors: str) -> Measurement:
    """Summarize rounds in which the rate and all latencies have the given values."""
    samples = {
        side: [Sample(value, value, value, value, 0.1) for value in values]
        for side, values in (("kvorum", ours), ("Consul", consul))
    }
    return results.summarize(Result(ROWS[name], samples, errors))


def run_with(**rows: Measurement) -> Run:
    """Return a run under publishable conditions."""
    versions = {"kvorum": "abc123", "Consul": "1.8.7"}
    return Run("2 processors", 0.42, rounds=9, full_history=True, versions=versions, rows=rows)


COMPLETE = run_with(**{name: measured(name, [2], [1]) for name in ROWS})


def test_the_page_and_chart_match_the_stored_results() -> None:
    """If this fails, run ``python -m benchmarks publish``."""
    for path, text in publish.render(results.load(publish.STORED)).items():
        assert path.read_text(encoding="utf-8") == text


def test_a_saved_run_renders_rounded_ratios_memory_and_sync_time(tmp_path: Path) -> None:
    """A ratio above 1 means that kvorum is faster, for both throughput and latency."""
    run = run_with(
        put64=measured("put64", [1230, 2040, 3000], [1000] * 3),
        write=measured("write", [4], [2]),
        restart=measured("restart", [900], [], Consul="timed out"),
    )
    run.memory_mib = {"kvorum": {1000: 120.4}, "Consul": {1000: 30}}
    report.write(tmp_path, run)
    page = re.sub(" +", " ", report.tables(results.load(tmp_path / report.RAW)))
    assert f"| 2,040/s | 2,040 ms | 2.0{TIMES} (1.2\N{EN DASH}3.0) |" in page
    assert f"| 4.0 ms | | 0.5{TIMES} " in page
    assert "| 900 ms | | failed |" in page
    assert "| 1,000 keys | 120 MiB | 30 MiB |" in page
    assert "took 0.42 ms" in page


def test_a_separate_failover_run_adds_write_gaps_and_failed_requests(tmp_path: Path) -> None:
    kills = [Failover(100, 0), Failover(1900, 3), Failover(130, 4)]
    report.write(tmp_path, replace(run_with(), failovers={"Consul": kills}))
    page = re.sub(" +", " ", report.tables([COMPLETE, *results.load(tmp_path / report.RAW)]))
    assert "| Consul | 3 | 130 ms | 1,900 ms | 7 |" in page
    assert "We measured failover separately" in page


def test_the_chart_draws_losses_as_large_as_wins() -> None:
    """Half as fast and twice as fast get bars of equal length."""
    run = run_with(put64=measured("put64", [1], [2]), get64=measured("get64", [2], [1]))
    bars = re.findall(r'width="(\d+)" height="\d+" class="(slower|faster)"', chart.draw([run]))
    assert bars == [(str(chart.BAR_WIDTH_MAX), "slower"), (str(chart.BAR_WIDTH_MAX), "faster")]


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        ({"rounds": 2}, "expected at least 9 rounds, got 2"),
        ({"full_history": False}, "the history wasn't filled"),
        ({"versions": {"kvorum": "abc123-dirty"}}, "the checkout had uncommitted changes"),
        ({"rows": {}}, "miss64 wasn't measured"),
    ],
)
def test_incomplete_runs_are_not_published(change: dict[str, Any], problem: str) -> None:
    """A smoke test can't replace the published results by accident."""
    assert problem in publish.problems([replace(COMPLETE, **change)])


def test_a_repeated_workload_replaces_its_failed_attempt() -> None:
    """One failure doesn't require repeating every workload."""
    failed = measured("put64", [], [1], kvorum="timed out")
    first = replace(COMPLETE, rows=COMPLETE.rows | {"put64": failed})
    assert list(publish.problems([first])) == ["put64 failed on kvorum: timed out"]
    assert list(publish.problems([first, run_with(put64=COMPLETE.rows["put64"])])) == []
