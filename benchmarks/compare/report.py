"""Formats the results of a comparison as Markdown."""

import statistics
from collections.abc import Sequence
from pathlib import Path

from benchmarks.compare import results
from benchmarks.compare.results import Measurement, Run
from benchmarks.compare.rows import ROWS, Result
from benchmarks.processes import table

PAGE = "compare.md"
RAW = "compare.json"
TIMES = "\N{MULTIPLICATION SIGN}"


def _number(value: float) -> str:
    if value >= 10:
        return f"{value:,.0f}"
    return f"{value:.1f}" if value >= 1 else f"{value:.2g}"


def format_result(name: str, row: Measurement) -> str:
    """Format kvorum's median for a workload, with its unit."""
    if "kvorum" in row.errors:
        return "failed"
    return _number(row.medians["kvorum"]) + ("/s" if ROWS[name].figure == "rate" else " ms")


def format_ratio(ratio: float) -> str:
    """Round a ratio to one decimal, since a second one would be noise."""
    return f"{ratio:.1f}" if ratio >= 0.05 else "&lt;0.1"


def _comparison(row: Measurement, peer: str) -> str:
    if peer not in row.ratios:
        return "failed" if peer in row.errors else ""
    text = format_ratio(row.ratios[peer]) + TIMES
    if peer in row.ranges:
        low, high = map(format_ratio, row.ranges[peer])
        text += f" ({low}\N{EN DASH}{high})"
    return text


def _speed_table(runs: Sequence[Run]) -> str:
    peers = results.peers(runs)
    headings = ["Workload", "Clients", "kvorum", "p99"]
    lines = [
        [
            ROWS[name].title,
            f"{row.clients:,}",
            format_result(name, row),
            f"{_number(row.p99_ms)} ms" if row.p99_ms else "",
            *(_comparison(row, peer) for peer in peers),
        ]
        for name, row in results.latest(runs).items()
    ]
    return table([*headings, *(f"vs. {label}" for label in peers.values())], lines)


def _memory_table(run: Run) -> str:
    lines = [
        [f"{count:,} keys", *(f"{sizes[count]:,.0f} MiB" for sizes in run.memory_mib.values())]
        for count in run.memory_mib["kvorum"]
    ]
    return table(["Memory per node", *run.memory_mib], lines)


def _failover_table(run: Run) -> str:
    lines = [
        [
            name,
            str(len(kills)),
            f"{_number(statistics.median(kill.gap_ms for kill in kills))} ms",
            f"{_number(max(kill.gap_ms for kill in kills))} ms",
            f"{sum(kill.failed for kill in kills):,}",
        ]
        for name, kills in run.failovers.items()
    ]
    headings = ["Failover", "Leader kills", "Median write gap", "Longest gap", "Failed requests"]
    return table(headings, lines)


def _conditions(run: Run) -> str:
    text = f"at commit {run.commit} ({run.machine})"
    if run.rounds:
        text += f", in {run.rounds} rounds"
    if run.full_history is False:
        text += ", without filling the history"
    if run.sync_ms is None:
        return f"{text}. Disk sync time wasn't recorded."
    return f"{text}. A disk sync (4 KiB append and `fsync`) took {_number(run.sync_ms)} ms."


def tables(runs: Sequence[Run]) -> str:
    """Return the result tables and their test conditions. Later runs override earlier ones."""
    parts = [_speed_table(runs)] if results.latest(runs) else []
    if with_failovers := [run for run in runs if run.failovers]:
        parts.append(_failover_table(with_failovers[-1]))
    if with_memory := [run for run in runs if run.memory_mib]:
        parts.append(_memory_table(with_memory[-1]))
    parts.append(f"Measured {_conditions(runs[0])}")
    for run in runs[1:]:
        titles = [f"*{ROWS[name].title}*" for name in run.rows]
        if run.failovers:
            titles.append("failover")
        if run.memory_mib:
            titles.append("memory")
        listed = " and ".join(titles) if len(titles) < 3 else "; ".join(titles)
        parts.append(f"We measured {listed} separately {_conditions(run)}")
    return "\n\n".join(parts)


def details(result: Result) -> str:
    """Return one workload's results for each system, precise enough to judge an optimization."""
    lines = []
    for side in result.samples:
        if side in result.void:
            continue
        ratio = ""
        if side != "kvorum" and "kvorum" not in result.void:
            ratios = result.ratios(side)
            ratio = f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
        fields = (result.row.figure, "p50", "p99", "generator")
        lines.append([side, *(_number(result.median(side, field)) for field in fields), ratio])
    headings = ["System", "Median", "p50 (ms)", "p99 (ms)", "Load generator (cores)", "Ratio"]
    failures = [f"{side} failed: {reason}" for side, reason in result.void.items()]
    return "\n".join([table(headings, lines), *failures])


def write(folder: Path, run: Run) -> None:
    """Save a run as JSON and Markdown, replacing earlier files."""
    folder.mkdir(parents=True, exist_ok=True)
    results.save(folder / RAW, [run])
    (folder / PAGE).write_text(tables([run]) + "\n", encoding="utf-8")
