"""Checks the files and Consul API responses of real sidecars during rollouts.

Both keys must always have the same valid value. The ``--reload`` command prints the files to the
sidecar's log, so the log order shows what the application had loaded at each rollback without
relying on clocks.
"""

import json
import re
from base64 import b64decode
from contextlib import closing, suppress
from http.client import HTTPConnection

from tests.support.cluster import free_ports
from tests.tools.chaos.record import Guarantee, Step
from tests.tools.chaos.workloads.fleet import PATIENCE_SECONDS, addresses, eventually
from tests.tools.chaos.workloads.program import Program
from tests.tools.chaos.workloads.rollout_series import Kind, Rollout, RolloutSeries

PREFIX = "chaos/sidecars/"
SIDECARS = 2
OPTIONS = (
    *("--prefix", PREFIX, "--dir", "files", "--timeout", f"{PATIENCE_SECONDS:g}"),
    *("--validate", 'test "$(cat number)" -ge 0'),
    *("--reload", 'cd files/current; echo "loaded: $(cat number) $(cat twin)"'),
)
RETURNED = "returns to the old values"


class Sidecar(Program):
    """A ``kvorum sidecar`` process, as seen by its application.

    :ivar loaded: both files' values at the last reload.
    :ivar revision: the last stored revision that it applied.
    """

    def __init__(self, urls: list[str], name: str) -> None:
        self.name = name
        self._address = f"127.0.0.1:{free_ports(1)[0]}"
        self.loaded = [0, 0]
        self.revision = 0
        super().__init__(urls, "sidecar", "--name", name, "--listen", self._address, *OPTIONS)

    def has_started(self) -> bool:
        """Return whether the sidecar has just begun to serve."""
        return any("serving revision" in line for line in self.new_lines())

    def read(self) -> dict[str, list[int]]:
        """Read both keys from the sidecar's API and from its files."""
        with closing(HTTPConnection(self._address, timeout=PATIENCE_SECONDS)) as connection:
            connection.request("GET", f"/v1/kv/{PREFIX}?recurse")
            keys = json.loads(connection.getresponse().read() or b"[]")
        found = {"answer": [int(b64decode(key["Value"])) for key in keys]}
        with suppress(FileNotFoundError):  # the sidecar empties the folder of its detour
            current = self.folder / "files/current"
            values = [int((current / name).read_text()) for name in ("number", "twin") * 2]
            if values[:2] == values[2:]:  # otherwise a switch came between two reads
                found["files"] = values[:2]
        return found


class Sidecars(RolloutSeries):
    """The workload for :attr:`Guarantee.SIDECARS`."""

    PREFIX = PREFIX
    PROMISE = Guarantee.SIDECARS
    KINDS = Kind.ABORTED, Kind.GOOD, Kind.INVALID, Kind.REGRETTED
    NEEDED = RETURNED, "done"

    def _set_up(self) -> None:
        self._sidecars = [
            self._stack.enter_context(Sidecar(addresses(self._run, number), f"sidecar{number}"))
            for number in range(1, SIDECARS + 1)
        ]
        if not all(eventually(sidecar.has_started) for sidecar in self._sidecars):
            raise TimeoutError("a sidecar has not started")

    def _tick(self) -> None:
        for sidecar in self._sidecars:
            for source, values in sidecar.read().items():
                self._check_whole(sidecar, source, values)

    def _without(self, number: int) -> list[str]:
        self._read_logs()
        return [
            sidecar.name
            for sidecar in self._sidecars
            if [sidecar.loaded, *sidecar.read().values()] != [[number, number]] * 3
        ]

    def _start(self, kind: Kind) -> None:
        # Check now, because the next change would mask a failure to roll back.
        if not self._without(self._stored):
            super()._start(kind)

    def _should_withdraw(self, rollout: Rollout, kind: Kind) -> bool:
        is_applied = "to apply" not in rollout["Waiting"] or self._rng.random() < 0.1
        return is_applied and super()._should_withdraw(rollout, kind)

    def _judge_outcome(self, rollout: Rollout, kind: Kind, start: Step) -> None:
        self._read_logs()
        super()._judge_outcome(rollout, kind, start)

    def _read_logs(self) -> None:
        for sidecar in self._sidecars:
            for line in sidecar.new_lines():
                if found := re.search(r"loaded: (.*)", line):
                    sidecar.loaded = [int(word) for word in found[1].split()]
                    self._check_whole(sidecar, "reload", sidecar.loaded)
                elif found := re.search(r"applied revision (\d+) of ", line):
                    self._check_revision(sidecar, int(found[1]))

    def _check_whole(self, sidecar: Sidecar, source: str, values: list[int]) -> None:
        self._run.checked(self.PROMISE)
        if len(values) == 2 and values[0] == values[1] >= 0:
            self._seen_by[values[0]].add(sidecar.name)
        else:
            self._accuse(sidecar, "served an incomplete or invalid revision", f"{source}: {values}")

    def _check_revision(self, sidecar: Sidecar, revision: int) -> None:
        if (due := self._revisions.get(revision)) is None:
            return  # a late start has written it after the operator's last look
        self._run.checked(self.PROMISE)
        if sidecar.loaded != due:
            problem = f"went to revision {revision}, but not to its values {due}"
            self._accuse(sidecar, problem, f"reload: {sidecar.loaded}")
        elif revision == (sidecar.revision or min(self._revisions)):
            self._evidence[RETURNED] += 1
        sidecar.revision = revision

    def _accuse(self, sidecar: Sidecar, problem: str, seen: str) -> None:
        now = self._run.now()
        self._violated(f"{sidecar.name} {problem}.", Step(sidecar.name, seen, now, now))
