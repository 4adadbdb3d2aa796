"""Checks that all nodes have identical state, as ``kvorum check`` does.

The check runs periodically, because a Raft snapshot could overwrite diverged state before the run
ends. No fault corrupts a state, so no node may ever consider itself outvoted either.
"""

import time
from collections.abc import Callable, Iterable
from pathlib import Path

from tests.tools.chaos.connection import RETRY_SECONDS, Answer, Outcome
from tests.tools.chaos.record import Guarantee, Record, Violation
from tests.tools.chaos.run import NothingChecked, Run

PATH = "/v1/cluster/check"
POLL_SECONDS = 0.2
COMPUTE_SECONDS = 3.0
PAUSE_SECONDS = 7.0
CYCLE_SECONDS_MAX = 180.0
"""On average, a comparison must succeed this often. Most fail, since a fault is usually active."""
OUTVOTED = "this node is outvoted at index"
BROKEN = "background task outvoting."


def check_logs(record: Record, folder: Path) -> None:
    """Record a violation if a node was outvoted, however briefly, or couldn't have been."""
    for node in record.nodes:
        for line in (folder / f"{node}.log").read_text(errors="replace").splitlines():
            if OUTVOTED in line or BROKEN in line:
                sentence = f"The log of {node} says: {line}"
                record.violations.append(Violation(Guarantee.EQUAL, record.seconds, sentence, ()))
                break


class Equal:
    """The workload for :attr:`Guarantee.EQUAL`."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self._comparisons = 0

    def clients(self) -> Iterable[Callable[[], None]]:
        """Return the client that compares the nodes during the faults."""
        return [self._compare]

    def check(self) -> None:
        """Compare all nodes, and check that enough comparisons ran during the faults."""
        during_faults, seconds = self._comparisons, self._run.record.seconds
        self.judge(self._digests())
        print(f"Replicas were compared {during_faults} times in {seconds:.0f} seconds.")
        if during_faults < seconds // CYCLE_SECONDS_MAX:
            raise NothingChecked(f"only {during_faults} replica comparisons succeeded")

    def judge(self, answer: Answer) -> None:
        """Compare the digests of those nodes that have computed one."""
        result = answer.json()
        nodes = [node for node in result["nodes"] if node["stage"] == "done"]
        self._run.checked(Guarantee.EQUAL, len(nodes))
        self._comparisons += len(nodes) > 1
        if len({node["sha256"] for node in nodes}) > 1:
            sentence = f"The nodes hold different states at the same index, {result['index']}."
            text = "{name} holds {keys} keys, and the digest of its state is {sha256:.12}"
            steps = [answer.step(text.format_map(node)) for node in nodes]
            self._run.violated(Guarantee.EQUAL, sentence, *steps)

    def _compare(self) -> None:
        connection = self._run.connect("equal")
        ended = self._run.ended
        while not ended.wait(PAUSE_SECONDS):
            begun = connection.send("POST", PATH)
            if begun.outcome is Outcome.ANSWERED and not ended.wait(COMPUTE_SECONDS):
                index = begun.expect(200).json()["index"]
                answer = connection.send("GET", f"{PATH}?at={index}", waits=COMPUTE_SECONDS)
                if answer.outcome is Outcome.ANSWERED:
                    self.judge(answer.expect(200))

    def _digests(self) -> Answer:
        """Return a response that includes every node's digest."""
        connection = self._run.connect("equal")
        index = 0
        deadline = self._run.now() + RETRY_SECONDS
        while True:
            index = index or connection.send_with_retries("POST", PATH).json()["index"]
            answer = connection.send_with_retries("GET", f"{PATH}?at={index}")
            stages = [node["stage"] for node in answer.json()["nodes"]]
            if stages == ["done"] * len(self._run.urls):
                return answer
            if self._run.now() > deadline:
                raise TimeoutError(f"not all nodes computed a digest: {answer.json()}")
            if not {"behind", "computing"} & set(stages):
                index = 0  # a node that got the entry in a snapshot needs a new comparison
            time.sleep(POLL_SECONDS)
