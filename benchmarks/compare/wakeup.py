"""Measures how soon a change of a key reaches the clients that wait for it at one node."""

import base64
import random
import statistics
import time
from contextlib import closing
from dataclasses import dataclass
from typing import Any

import requests

from benchmarks import acl
from benchmarks.compare import dialects
from benchmarks.compare.asker import Asker, Order, summary
from benchmarks.compare.crowd import RESPONSE_SECONDS, Crowd, CrowdFailed
from benchmarks.compare.load import Address
from benchmarks.compare.system import System

KEY = "watched/key"
WRITE_CONNECTIONS = 64
WRITE_RATE = 1000.0
LOAD_SECONDS_MAX = 3600.0
PAUSE_SECONDS = 0.05
HEARTBEAT_SECONDS = 0.1
"""A follower may learn of a commit only from a heartbeat. So each change comes at a random
moment between two heartbeats.
"""
DIALECT = dialects.Consul(acl.TOKEN)


@dataclass(frozen=True)
class Plan:
    """What to measure.

    :param clients: the number of clients that wait for the change.
    :param changes: how often the key changes.
    :param target: the key or listing that the clients wait for. It ends with ``?`` or ``&``.
    :param idle: the number of other blocking queries that already wait at the node.
    """

    clients: int
    changes: int
    target: str = f"{KEY}?"
    idle: int = 0


def writes(system: System) -> Order:
    """The load of writes to other keys, at the leader."""
    return Order(
        system.roles()[:1],
        system.dialect,
        system.token,
        "put",
        "",
        WRITE_CONNECTIONS,
        LOAD_SECONDS_MAX,
        WRITE_RATE,
    )


def measure(asker: Asker, system: System, plan: Plan, load: Order | None) -> dict[str, Any]:
    """Change the key several times.

    :param load: other requests to send during the whole measurement.
    :returns: in ``ms``, the times from each PUT to the first, the median and the last response. In
        ``load``, the summary of the other requests. In ``void``, the reason if there is no result.
    """
    found: dict[str, Any] = {"clients": plan.clients, "load": None, "void": ""}
    try:
        leader, node = system.roles()[0], system.watched()
        with closing(Crowd(node, plan.clients)) as crowd, closing(Crowd(leader, 1)) as writer:
            writer.send([DIALECT.write(KEY, next(dialects.values()))])
            writer.receive(1)
            running = asker.begin(load) if load else None
            try:
                found["ms"] = [_change(system, plan, crowd, writer) for _ in range(plan.changes)]
            finally:
                if running:
                    found["load"] = summary(asker.stop(running))
    except (CrowdFailed, OSError) as error:
        found["void"] = f"void: {error}"
    return found


def median_ms(found: dict[str, Any], client: str) -> float:
    """The median of all changes, for the ``first``, the ``median`` or the ``last`` client."""
    return float(statistics.median(change[client] for change in found["ms"]))


def described(found: dict[str, Any]) -> str:
    """A result of :func:`measure` as one line."""
    times = found["void"] or ", ".join(
        f"{client} {median_ms(found, client):.0f} ms" for client in found["ms"][0]
    )
    if load := found["load"]:
        times += (
            f"; {load['rate']:,.0f} other requests a second, p50 {load['ms']['p50']:.1f} ms, worst"
            f" {load['ms']['max']:.0f} ms, {load['not_2xx'] + load['unanswered']} failed"
        )
    return f"{found['clients']:,} waiting clients: {times}"


def read_index(address: Address, target: str) -> int:
    """The present index of a key or listing. Raises :class:`CrowdFailed` if the read fails."""
    url = f"http://{address[0]}:{address[1]}/v1/kv/{target}"
    response = requests.get(url, headers=acl.HEADERS, timeout=RESPONSE_SECONDS)
    if "X-Consul-Index" not in response.headers:
        raise CrowdFailed(f"a read got status {response.status_code}")
    return int(response.headers["X-Consul-Index"])


def await_waiting(system: System, crowd: Crowd, count: int) -> None:
    """Wait until the server itself counts ``count`` blocking queries.

    :raises CrowdFailed: when a client gets a response, the leader changes, or time is up.
    """
    deadline = time.monotonic() + RESPONSE_SECONDS
    while (waiting := system.waiting()) < count:
        crowd.check_silent()
        if system.watched() != crowd.address:
            raise CrowdFailed("the leader changed")
        if time.monotonic() > deadline:
            raise CrowdFailed(f"{waiting} queries wait instead of {count}")
        time.sleep(PAUSE_SECONDS)
    # A server counts a query before it first reads the key. This read queues behind those reads.
    read_index(system.watched(), KEY)
    time.sleep(PAUSE_SECONDS + random.random() * HEARTBEAT_SECONDS)
    crowd.check_silent()


def _change(system: System, plan: Plan, crowd: Crowd, writer: Crowd) -> dict[str, float]:
    index = read_index(system.watched(), plan.target)
    crowd.send([DIALECT.wait(plan.target, index)] * len(crowd))
    await_waiting(system, crowd, plan.idle + len(crowd))
    value = next(dialects.values())
    sent = time.monotonic()
    writer.send([DIALECT.write(KEY, value)])
    responses = crowd.receive(len(crowd))
    writer.receive(1)
    expected = base64.b64encode(value)
    if wrong := sum(expected not in response.data for response in responses):
        raise CrowdFailed(f"{wrong} responses lack the new value")
    ms = [(response.moment - sent) * 1000 for response in responses]
    return {"first": ms[0], "median": statistics.median(ms), "last": ms[-1]}
