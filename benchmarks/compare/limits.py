"""Fills kvorum's idempotency table and history to their size limits. From then on, each write also
removes something, as in a cluster that has run for a long time.
"""

from collections.abc import Callable, Iterator
from itertools import islice
from uuid import uuid4

import requests

from benchmarks import acl
from benchmarks.compare.dialects import Kvorum, http
from benchmarks.compare.systems import ASK_SECONDS, InvalidMeasurement, System
from benchmarks.compare.variants import Variant

CONNECTIONS = 256
WRITES_AT_ONCE = 10_000
TRANSACTIONS_AT_ONCE = 400
STEPS_MAX = 200
FULL = 0.999


def fill(system: System, variant: Variant) -> str:
    """Write until the cluster reports that both tables are full.

    :returns: a summary of how many writes that took.
    :raises InvalidMeasurement: if a write fails or a table never fills up.
    """

    def until(
        is_full: Callable[[], bool], stream: Iterator[bytes], step: int, connections: int
    ) -> int:
        for steps in range(STEPS_MAX):
            if is_full():
                return steps * step
            system.send(islice(stream, step), connections)
        raise InvalidMeasurement(
            f"couldn't fill {system.name}'s tables with {STEPS_MAX * step:,} requests"
        )

    def history() -> tuple[int, int]:
        retention = system.get("/v1/retention").json()
        return retention["UsedBytes"], retention["Bytes"]

    def is_history_full() -> bool:
        used, limit = history()
        return used >= FULL * limit

    if variant.history_bytes:
        body = b'{"Bytes": %d}' % variant.history_bytes
        system.send(iter([http(b"PUT /v1/retention", body=body)]), 1)
    real = Kvorum().real_put(variant.keys)  # larger values would only take longer
    txn = system.dialect.txn(variant.keys)
    writes = until(lambda: _has_evicted_key(system), real, WRITES_AT_ONCE, CONNECTIONS)
    transactions = until(is_history_full, txn, TRANSACTIONS_AT_ONCE, 16)
    return (
        f"{writes:,} writes filled {system.name}'s idempotency table, and {transactions:,} more "
        f"transactions filled its history ({history()[0] / 2**20:.0f} MiB)."
    )


def _has_evicted_key(system: System) -> bool:
    """Return whether the cluster has evicted an idempotency key.

    Once it has, it rejects retries whose first attempt predates the evicted key.
    """
    headers = {**acl.HEADERS, "Idempotency-Key": str(uuid4()), "X-Kvorum-Since": "1"}
    url = f"{system.cluster.leader().url}/v1/kv/probe"
    response = requests.put(url, b"1", headers=headers, timeout=ASK_SECONDS)
    return response.status_code < 500 and response.headers.get("X-Kvorum-Outcome") == "unknown"
