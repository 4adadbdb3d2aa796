"""Runs rollouts against simulated instances on a fake clock.

The web worker, state machine, and rollout driver are real.
"""

import time
from base64 import b64decode, b64encode
from collections.abc import Callable
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

from service.domain import codec
from service.domain.commands import Command
from service.features.instances.model import SurveyRequest
from service.features.rollouts.tasks import Driver
from tests.support.api_worker import Worker
from tests.support.reporting import Agents, run

BAKE_SECONDS = 10


@dataclass
class Process:
    """A simulated application process that reports once a second.

    :ivar fields: overrides for every report.
    :ivar on_candidate: overrides that apply while the process is running canary values.
    :ivar on_written: overrides that apply once the stored value has changed.
    :ivar tried: each set of canary values that the process has received.
    :ivar status: the HTTP status that its reports must get.
    """

    name: str
    id: str
    prefixes: list[str]
    node: int = 0
    token: str = ""
    is_silent: bool = False
    takes_candidates: bool = True
    fields: dict[str, Any] = field(default_factory=dict)
    on_candidate: dict[str, Any] = field(default_factory=dict)
    on_written: dict[str, Any] = field(default_factory=dict)
    trial: str = ""
    tried: list[dict[str, bytes | None]] = field(default_factory=list)
    sequence: int = 0
    status: int = 200


class Fleet(Agents):
    """Simulated instances of an application whose ``app/size`` key starts at 20.

    This object also acts as the leader's ``FeatureContext``.

    :ivar term: the Raft term. Increment it to simulate a leader change.
    :ivar proposed: the commands that the driver has proposed.
    """

    def __init__(self, worker: Worker, token: str = "") -> None:
        super().__init__(worker)
        self.token = token
        self.term = 1
        self.clock_agrees = lambda: True
        self.processes: list[Process] = []
        self.proposed: list[Command] = []
        self.node = self.nodes[0]
        self.settings = worker.settings
        self.server = SimpleNamespace(status=lambda: self)
        self._driver = Driver(self, lambda: self.now)  # type: ignore[arg-type]  # a fake
        self.put("app/size", b"20")

    # FeatureContext interface, used by the driver

    def read(self, query: Any) -> Any:
        """Read the state."""
        return self.worker.reader.tables(query)[0]

    async def call_feature(self, request: object) -> Any:
        """Query the instance registry."""
        clients = self.node.clients
        is_survey = isinstance(request, SurveyRequest)
        return await (clients.peers.survey() if is_survey else clients.shutdowns(request))  # type: ignore[arg-type]  # the other kind

    async def propose(self, command: Command) -> None:
        """Queue a command for :meth:`step_driver` to apply on the test's thread."""
        self.proposed.append(command)

    # Helpers for tests

    def start(self, *names: str, prefixes: tuple[str, ...] = ("app/",), **more: Any) -> Process:
        """Start a process for each name, and return the last one."""
        for name in names:
            id_ = f"process-{len(self.processes):04}"
            self.processes.append(
                Process(name, id_, list(prefixes), **{"token": self.token} | more)
            )
            self.send_report(self.processes[-1])
        return self.processes[-1]

    def stop(self, process: Process) -> None:
        """Shut down a process gracefully."""
        process.fields["Goodbye"] = True
        self.send_report(process)
        process.is_silent = True

    def send_report(self, process: Process) -> Any:
        """Send one report, apply any canary values in the response, and return the response."""
        process.sequence += 1
        index = self.worker.agent.machine.data_index
        report = {"Name": process.name, "Prefixes": process.prefixes, "Index": index}
        report |= {"Sequence": process.sequence, "Cluster": "c1", **process.fields}
        if process.trial:
            report |= {"Trial": {"Rollout": process.trial}, **process.on_candidate}
            if rejected := report.pop("Rejects", None):
                report["Trial"] = {"Rollout": process.trial, "Rejected": rejected}
        if process.on_written and self.value() != b"20":
            report |= process.on_written
        before, self.at = self.at, self.nodes[process.node]
        path = f"/v1/clients/{process.id}"
        status, receipt = self.call("PUT", path, report, X_Consul_Token=process.token)
        self.at = before
        assert status == process.status, receipt
        trial = receipt.get("Trial", {}) if process.takes_candidates else {}
        process.trial = trial.get("Rollout", "")
        if "Keys" in trial:
            keys = {
                difference["Key"]: difference["New"] and b64decode(difference["New"])
                for difference in trial["Keys"]
            }
            process.tried.append(keys)
        return receipt

    def value(self, key: str = "app/size") -> bytes | None:
        """The stored value of a key."""
        query = "SELECT value FROM kv WHERE key = ?"
        row = self.read(lambda connection: connection.execute(query, (key.encode(),)).fetchone())
        return row[0] if row else None

    def request(self, keys: dict[str, bytes | None] | None = None, **more: Any) -> tuple[int, Any]:
        """Send ``POST /v1/rollouts``. Arguments that begin with ``X_`` or ``Idem`` are headers."""
        headers = {name: more.pop(name) for name in list(more) if name.startswith(("X_", "Idem"))}
        listed = [
            {"Key": key, "New": None if value is None else b64encode(value).decode()}
            for key, value in ({"app/size": b"2"} if keys is None else keys).items()
        ]
        body = {"Prefix": "app/", "Keys": listed, "Bake": f"{BAKE_SECONDS}s", **more}
        return self.call("POST", "/v1/rollouts", body, **headers)

    def begin(self, *steps: str, keys: dict[str, bytes | None] | None = None, **more: Any) -> str:
        """Start a rollout and return its ID."""
        status, document = self.request(keys, Steps=steps or ["1"], **more)
        assert (status, document.get("State")) == (200, "trying"), document
        return str(document["ID"])

    def get_rollout(self, id_: str, query: str = "") -> Any:
        """Fetch a rollout from the API."""
        status, document = self.call("GET", f"/v1/rollouts/{id_}{query}")
        assert status == 200, document
        return document

    def apply(self, command: Command) -> bytes:
        """Apply a command."""
        return self.worker.agent.apply(codec.stamp(codec.encode(command), int(time.time() * 1000)))

    def step_driver(self, *, applies: bool = True) -> None:
        """Run one driver iteration, and apply its proposals unless ``applies`` is false."""
        known = len(self.proposed)
        run(self._driver.step())
        for command in self.proposed[known:] if applies else ():
            self.apply(command)

    def advance(self, seconds: int, until: Callable[[], bool] = lambda: False) -> int:
        """Simulate ``seconds``, or stop once ``until`` is true. Return the elapsed seconds."""
        for second in range(1, seconds + 1):
            self.wait(1)
            for process in self.processes:
                if not process.is_silent:
                    self.send_report(process)
            self.step_driver()
            if until():
                return second
        return seconds

    def until(self, id_: str, *states: str) -> Any:
        """Advance the clock until a rollout finishes or reaches one of ``states``.

        :returns: the rollout, with the elapsed time in an extra ``Seconds`` field.
        """
        states += ("done", "withdrawn", "unconfirmed")
        seconds = self.advance(1_000, lambda: self.get_rollout(id_)["State"] in states)
        return self.get_rollout(id_) | {"Seconds": seconds}

    def canaries(self) -> set[str]:
        """Return the names of all instances that have ever received canary values."""
        return {process.name for process in self.processes if process.tried}
