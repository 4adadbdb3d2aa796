"""Writes the results of a comparison as Markdown, and all samples as JSON."""

import json
import statistics
from collections.abc import Mapping, Sequence
from pathlib import Path

from benchmarks.compare.rows import Result
from benchmarks.processes import table

PAGE = "compare.md"
RAW = "compare.json"
METHOD = """\
* Each ratio says how many times faster kvorum is, so a ratio below 1 is a loss. It is the median of
  the pairs. A cell is void if any request has failed.
* Three nodes of each system and the load generator share the machine. The peers are newly started.
  Each run begins when all systems are idle. Unless a row names a follower, the leader is asked.
* kvorum has TLS between its nodes, and its history is on. kvorum and Consul use ACLs with the
  default policy `deny`. etcd has no access control. No client uses TLS.
* etcd gets its requests over gRPC. Its "connections" are concurrent calls on one socket, which is
  faster than a socket for each. Except for `?stale`, its reads are linearizable.
* Requests choose among 10,000 keys, and every write has a new value of 128 bytes. In the rows with
  an idempotency key, kvorum gets the headers of our Python client, and the peers get a plain write.
* Twenty teams write, each with a token for only its own 500 keys. All reads use one token.
* The reads that miss the cache ask for 50,000 keys in turn. kvorum's metrics confirm the misses.
* At a fixed rate, each latency counts from the intended send time.
* New instances connect at once, and read the same prefix. At kvorum, each instance then reports,
  reads again and opens its stream, while others still wait. The peers get only the first read.
* For a change, each client has its own socket: with a stream of live settings at kvorum, a blocking
  query for one key at Consul, and a watch at etcd. The time counts from sending the write.
"""


def _number(value: float) -> str:
    return f"{value:,.0f}" if value >= 10 else f"{value:.2g}" if value < 1 else f"{value:.1f}"


def _figure(result: Result, side: str) -> str:
    if side in result.void:
        return f"void: {result.void[side]}"
    return _number(result.median(side)) + ("/s" if result.row.figure == "rate" else " ms")


def _latency(result: Result, side: str) -> str:
    shares = () if side in result.void else ("p50", "p99")
    return " / ".join(_number(result.median(side, share)) for share in shares)


def _ratio(result: Result, side: str, *, spread: bool = False) -> str:
    if side == "kvorum" or side not in result.samples:
        return ""
    if result.void.keys() & {"kvorum", side}:
        return "void"
    ratios = result.ratios(side)
    ends = f" ({min(ratios):.2f} to {max(ratios):.2f})" if spread else ""
    return f"{statistics.median(ratios):.2f}{ends}"


def summary(results: Sequence[Result], peers: Sequence[str]) -> str:
    """The table for docs/reference/performance.md, with one line for each row."""
    sides = [
        *peers,
        *dict.fromkeys(result.row.baseline for result in results if result.row.baseline),
    ]
    lines = [
        [
            *(result.row.title, f"{result.row.connections:,}"),
            *(_figure(result, "kvorum"), _latency(result, "kvorum")),
            *(_ratio(result, side) for side in sides),
        ]
        for result in results
    ]
    return table(["request", "connections", "kvorum", "p50 / p99, ms", *sides], lines)


def details(results: Mapping[str, Result]) -> str:
    """A table with one line for each side of each row."""
    lines = [
        [
            *(f"{name}, {side}", _figure(result, side), _latency(result, side)),
            _ratio(result, side, spread=True),
            "" if side in result.void else f"{result.median(side, 'generator'):.2f}",
        ]
        for name, result in results.items()
        for side in sorted(result.samples, key=lambda side: side != "kvorum")
    ]
    return table(["row", "median", "p50 / p99, ms", "ratio", "generator, cores"], lines)


def write(
    folder: Path, facts: Sequence[str], results: Mapping[str, Result], peers: Sequence[str]
) -> None:
    """Write both files anew.

    :param facts: sentences about the run, such as the machine and the versions.
    :param results: by the name of the row.
    """
    folder.mkdir(parents=True, exist_ok=True)
    parts = [
        "\n".join(facts),
        summary(list(results.values()), peers),
        METHOD + "\n" + details(results),
    ]
    (folder / PAGE).write_text("\n\n".join(parts) + "\n", encoding="utf-8")
    samples = {
        name: {
            side: result.void.get(side) or [sample._asdict() for sample in some]
            for side, some in result.samples.items()
        }
        for name, result in results.items()
    }
    raw = json.dumps({"facts": facts, "samples": samples}, indent=1)
    (folder / RAW).write_text(raw + "\n", encoding="utf-8")
