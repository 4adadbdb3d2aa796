"""Measure the load that a fleet of application instances puts on a three-node cluster.

Each simulated instance follows docs/reference/client-protocol.md over two connections: it loads and
watches its settings, and reports its health every ten seconds and after each change. ACLs and peer
TLS are enabled. The run ends by rolling out several bad changes and a good one. With --turns, the
instances instead take turns to restart, while another client measures its latency.
"""

import argparse
import asyncio
import json
import multiprocessing
import random
import re
import secrets
import statistics
import tempfile
import time
from base64 import b64encode
from collections.abc import Callable
from itertools import accumulate
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import requests

from kvorum.cli.programs.restarts import RESTART_DELAY_SECONDS, restart_delays
from service.process.gc_tuning import tune_gc
from service.process.open_files import raise_limit
from tests.support.acl_admin import MAY_REPORT
from tests.support.cluster import REQUEST_SECONDS, Cluster, total_cpu_seconds
from tests.support.polling import wait_until

PREFIX = "shop/prod/"
REPORT_SECONDS = 10.0
STARTED_AT_ONCE = 50
POLL_SECONDS = 0.1
BAKE_SECONDS = 10
RESTART_SECONDS = 4.0
PROBE_SECONDS = 0.01
GOOD, BAD = (b64encode(value).decode() for value in (b"good", b"bad"))
ACL = {"KVORUM_ACL_ENABLED": "true", "KVORUM_ACL_DEFAULT_POLICY": "deny"}
_CHANGE = re.compile(rb"event: change\nid: (\d+)\n")


class Instance(asyncio.Protocol):
    """A simulated application instance, which is also its watch stream's asyncio protocol."""

    def __init__(self, port: int, token: str) -> None:
        self.changed_at = 0.0
        self._port = port
        self._id = secrets.token_hex(16)
        self._headers = f"Host: localhost\r\nX-Consul-Token: {token}\r\n"
        self._state = {"Name": f"shop@{self._id[:12]}", "Prefixes": [PREFIX], "Sequence": 0}
        self._due = asyncio.Event()
        self.failed_at = 0.0

    async def start(self) -> None:
        """Read the settings, and open the stream."""
        self._reader, self._writer = await asyncio.open_connection("127.0.0.1", self._port)
        found = json.loads(await self._ask(f"GET /v1/settings?prefix={PREFIX}"))
        self._state |= {"Index": found["Revision"], "Cluster": found["Cluster"]}
        self._state["Source"] = "cluster"
        loop = asyncio.get_running_loop()
        stream, _ = await loop.create_connection(lambda: self, "127.0.0.1", self._port)
        request = f"GET /v1/watch?prefix={PREFIX}&since={found['Index']} HTTP/1.1\r\n"
        stream.write(f"{request}{self._headers}X-Kvorum-Process: {self._id}\r\n\r\n".encode())

    def data_received(self, data: bytes) -> None:
        """Handle a change event. These events are small enough to arrive in one piece."""
        if found := _CHANGE.findall(data):
            self._state["Index"], self.changed_at = int(found[-1]), time.monotonic()
            self._due.set()

    async def keep_reporting(self) -> None:
        """Report health at startup, after each change, and periodically."""
        loop = asyncio.get_running_loop()
        pause = random.uniform(0, REPORT_SECONDS)
        while True:
            self._due.clear()
            receipt = await self._report()
            self._try(receipt.get("Trial"))
            timer = loop.call_later(min(pause, receipt.get("Next", pause)), self._due.set)
            await self._due.wait()
            timer.cancel()
            pause = REPORT_SECONDS * random.uniform(0.9, 1.0)

    async def _report(self, **fields: object) -> Any:
        self._state["Sequence"] += 1
        body = json.dumps(self._state | fields)
        return json.loads(await self._ask(f"PUT /v1/clients/{self._id}", body))

    def _try(self, trial: Any) -> None:
        """Apply or discard canary values. Bad ones fail at a random point in the bake time."""
        if trial is None and self._state.pop("Trial", None):
            self._state.pop("Check", None)
            self._due.set()
        elif trial and "Keys" in trial:
            self._state["Trial"] = {"Rollout": trial["Rollout"]}
            self._due.set()
            if trial["Keys"][0]["New"] == BAD:
                seconds = random.uniform(0, BAKE_SECONDS / 2)
                asyncio.get_running_loop().call_later(seconds, self._fail)

    def _fail(self) -> None:
        self._state["Check"], self.failed_at = {"Failing": True}, time.monotonic()
        self._due.set()

    async def _ask(self, request: str, body: str = "") -> bytes:
        head = f"{request} HTTP/1.1\r\n{self._headers}Content-Length: {len(body)}\r\n\r\n"
        self._writer.write((head + body).encode())
        received = await self._reader.readuntil(b"\r\n\r\n")
        length = received.partition(b"Content-Length: ")[2].partition(b"\r")[0]
        content = await self._reader.readexactly(int(length))
        if not received.startswith(b"HTTP/1.1 200"):
            raise RuntimeError(f"{request} has failed: {content!r}")
        return content


class RestartingInstance(Instance):
    """A simulated ``kvorum exec --check``, which takes turns to restart with each change."""

    stopped_at = started_at = 0.0
    _newest = 0

    def data_received(self, data: bytes) -> None:
        """Remember a change, which isn't loaded until the restart."""
        if found := _CHANGE.findall(data):
            self._newest = int(found[-1])
            self._due.set()

    async def keep_reporting(self) -> None:
        """Report periodically, and restart after each change."""
        pause = random.uniform(0, REPORT_SECONDS)
        while True:
            await self._report(Turn="idle")
            try:
                await asyncio.wait_for(self._due.wait(), pause)
            except TimeoutError:
                pause = REPORT_SECONDS * random.uniform(0.9, 1.0)
            else:
                await self._restart_in_turn()

    async def _restart_in_turn(self) -> None:
        await asyncio.sleep(restart_delays(RESTART_DELAY_SECONDS)[0])
        while ahead := await self._place("waiting") or await self._place("claiming"):  # noqa: ASYNC110 - the protocol polls
            await asyncio.sleep(ahead * random.uniform(0.5, 1.0))
        self._due.clear()
        self._state["Index"], self.stopped_at = self._newest, time.monotonic()
        while time.monotonic() < self.stopped_at + RESTART_SECONDS:
            await asyncio.gather(self._report(Turn="restarting"), asyncio.sleep(2))
        self.started_at = time.monotonic()

    async def _place(self, turn: str) -> int:
        ahead = int((await self._report(Turn=turn, WantsPlace=True))["Ahead"])
        if ahead and turn == "claiming":
            await self._report(Turn="waiting")
        return ahead


def simulate(kind: type[Instance], port: int, token: str, count: int, pipe: Connection) -> None:
    """Run one node's instances, and respond to the parent's queries for their timestamps."""

    async def run() -> None:
        instances = [kind(port, token) for _ in range(count)]
        async with asyncio.TaskGroup() as tasks:
            for at in range(0, count, STARTED_AT_ONCE):
                some = instances[at : at + STARTED_AT_ONCE]
                await asyncio.gather(*(instance.start() for instance in some))
                for instance in some:
                    tasks.create_task(instance.keep_reporting())
            tune_gc()
            while True:
                name = await asyncio.to_thread(pipe.recv)
                pipe.send([getattr(instance, name) for instance in instances])

    raise_limit()
    asyncio.run(run())


class Measurement:
    """Three nodes with some settings, and a token that may read them."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._session = requests.Session()
        self._session.headers["X-Consul-Token"] = self._call("PUT", "acl/bootstrap")["SecretID"]
        rules = f'key_prefix "{PREFIX}" {{ policy = "read" }}' + MAY_REPORT
        self._call("PUT", "acl/policy", {"Name": "shop", "Rules": rules})
        self._token = self._call("PUT", "acl/token", {"Policies": [{"Name": "shop"}]})["SecretID"]
        url = f"{cluster.nodes[0].url}/v1/settings?prefix={PREFIX}"
        wait_until(lambda: self._session.get(url, timeout=REQUEST_SECONDS), "the history begins")
        for number in range(20):
            self._call("PUT", f"kv/{PREFIX}setting_{number}", number)
        self._pipes: list[Connection] = []

    def run(self, count: int, idle_seconds: float, changes: int) -> None:
        """Run the measurements and print the results."""
        print(f"without instances: {self._cores(idle_seconds / 3)}")
        before = self._memory()
        began = time.monotonic()
        self._start(Instance, count)
        print(f"started {count} instances in {time.monotonic() - began:.1f} s")
        print(f"idle: {self._cores(idle_seconds)}")
        whole, agents = ((now - was) / count for now, was in zip(self._memory(), before))  # noqa: B905 - both are pairs
        print(f"memory per instance: {whole:.1f} KiB ({agents:.1f} in the agents)")
        for number in range(changes):
            began = time.monotonic()
            self._call("PUT", f"kv/{PREFIX}pool_size", number)
            while self._current() < count:
                time.sleep(POLL_SECONDS)
            shown = time.monotonic() - began
            reached = self._latest("changed_at") - began
            print(
                f"change reached all instances in {reached:.2f} s and the instance list in "
                f"{shown:.2f} s"
            )
            time.sleep(1)
        began = time.monotonic()
        self._current()
        print(f"listing instances took {time.monotonic() - began:.3f} s")

    def roll_out(self, bad_changes: int) -> None:
        """Roll out bad and good changes, and print the outcomes and any change in Raft term."""
        term = self._term()
        for value in [*[BAD] * bad_changes, GOOD]:
            began = time.monotonic()
            keys = [{"Key": f"{PREFIX}quality", "New": value}]
            plan = {"Steps": ["1", "25%"], "Bake": f"{BAKE_SECONDS}s"}
            found = self._call("POST", "rollouts", {"Prefix": PREFIX, "Keys": keys, **plan})
            while found["State"] in {"trying", "confirming"}:
                time.sleep(POLL_SECONDS if value == BAD else 1)
                found = self._call("GET", f"rollouts/{found['ID']}")
            ended = time.monotonic()
            if value == BAD:
                seconds = ended - self._latest("failed_at")
                print(f"a bad change is {found['State']} {seconds:.2f} s after the first failure")
            else:
                print(f"a good change is {found['State']} after {ended - began:.0f} s")
        print(f"Raft term: {term} before the rollouts, {self._term()} after")

    def take_turns(self, count: int, idle_seconds: float, changes: int) -> None:
        """Restart the fleet for each change, and compare the latency with an idle fleet's."""
        self._start(RestartingInstance, count)
        term = self._term()
        for number in range(changes):
            self._restart_fleet(number, idle_seconds)
        print(f"Raft term: {term} before the restarts, {self._term()} after")

    def _restart_fleet(self, value: int, idle_seconds: float) -> None:
        idle_until = time.monotonic() + idle_seconds
        print(f"idle: {self._probe(lambda: time.monotonic() > idle_until)}")
        began = time.monotonic()
        self._call("PUT", f"kv/{PREFIX}pool_size", value)
        print(f"turns: {self._probe(lambda: min(self._timestamps('started_at')) > began)}")
        events = [(at, 1) for at in self._timestamps("stopped_at")]
        events += [(at, -1) for at in self._timestamps("started_at")]
        most = max(accumulate(change for _, change in sorted(events)))
        print(f"  all restarted in {max(events)[0] - began:.1f} s, at most {most} at a time")

    def _probe(self, is_done: Callable[[], bool]) -> str:
        """Write and read another key until ``is_done()``, and summarize the latencies and CPU."""
        pids = [pid for node in self._cluster.nodes for pid in node.pids()]
        began, cpu_seconds = time.monotonic(), total_cpu_seconds(pids)
        latencies: dict[str, list[float]] = {"PUT": [], "GET": []}
        while not is_done():
            for method in [*latencies] * 20:
                sent_at = time.monotonic()
                self._call(method, "kv/probe")
                latencies[method].append(1000 * (time.monotonic() - sent_at))
                time.sleep(PROBE_SECONDS)
        cores = (total_cpu_seconds(pids) - cpu_seconds) / (time.monotonic() - began)
        p99 = {method: statistics.quantiles(it, n=100)[-1] for method, it in latencies.items()}
        return (
            f"p99 of {p99['GET']:.1f} ms to read and {p99['PUT']:.1f} to write; {cores:.2f} cores"
        )

    def _term(self) -> str:
        url = f"{self._cluster.nodes[0].url}/metrics"
        metrics = self._session.get(url, timeout=REQUEST_SECONDS).text
        return str(re.findall(r"^kvorum_raft_term\S* (\S+)", metrics, re.MULTILINE)[0])

    def _start(self, kind: type[Instance], count: int) -> None:
        for number, node in enumerate(self._cluster.nodes):
            ours, theirs = multiprocessing.Pipe()
            port = int(node.url.rpartition(":")[2])
            share = len(range(number, count, 3))
            arguments = kind, port, self._token, share, theirs
            multiprocessing.Process(target=simulate, args=arguments, daemon=True).start()
            theirs.close()
            self._pipes.append(ours)
        self._latest("changed_at")  # waits until all have started
        wait_until(lambda: self._current() == count, "all instances report")

    def _call(self, method: str, path: str, body: object = None) -> Any:
        url = f"{self._cluster.nodes[0].url}/v1/{path}"
        response = self._session.request(method, url, json=body, timeout=REQUEST_SECONDS)
        response.raise_for_status()
        return response.json()

    def _current(self) -> int:
        found = self._call("GET", f"clients?prefix={PREFIX}")["Clients"]
        return sum(instance["State"] == "current" for instance in found)

    def _latest(self, name: str) -> float:
        return max(self._timestamps(name))

    def _timestamps(self, name: str) -> list[float]:
        for pipe in self._pipes:
            pipe.send(name)
        return [timestamp for pipe in self._pipes for timestamp in pipe.recv()]

    def _cores(self, seconds: float) -> str:
        nodes = self._cluster.nodes
        groups = (
            [pid for node in nodes for pid in node.pids()],
            [node.agent_pid() for node in nodes],
        )
        before = [total_cpu_seconds(pids) for pids in groups]
        time.sleep(seconds)
        whole, agents = ((total_cpu_seconds(groups[at]) - before[at]) / seconds for at in (0, 1))
        return f"{whole:.3f} cores, of which {agents:.3f} in the agents"

    def _memory(self) -> tuple[int, int]:
        """Return the resident memory in KiB, for all node processes and for just the agents."""
        nodes = self._cluster.nodes
        whole = sum(_resident(pid) for node in nodes for pid in node.pids())
        return whole, sum(_resident(node.agent_pid()) for node in nodes)


def _resident(pid: int) -> int:
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmRSS:")[2].split()[0])


def main() -> None:
    """Start the cluster and instances, and print the results."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--instances", type=int, default=2_000)
    parser.add_argument("--idle-seconds", type=float, default=30.0)
    parser.add_argument("--changes", type=int, default=5)
    parser.add_argument("--bad-changes", type=int, default=3)
    parser.add_argument("--turns", action="store_true", help="restart for each change instead")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        cluster = Cluster(Path(directory), 3, ACL)
        try:
            cluster.start_all()
            measurement = Measurement(cluster)
            if options.turns:
                measurement.take_turns(options.instances, options.idle_seconds, options.changes)
            else:
                measurement.run(options.instances, options.idle_seconds, options.changes)
                measurement.roll_out(options.bad_changes)
        finally:
            for child in multiprocessing.active_children():
                child.kill()
            cluster.kill_all()
