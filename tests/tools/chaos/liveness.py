"""Checks that the cluster works while its faults are still in effect."""

from collections.abc import Sequence
from http import HTTPStatus
from itertools import cycle

from tests.tools.chaos.faults import KINDS
from tests.tools.chaos.record import Fault, Guarantee
from tests.tools.chaos.run import Run

SECONDS_MAX = 120.0
"""Enough for several elections on the slowest disks, which take eight seconds per sync."""


def usable_nodes(nodes: Sequence[str], faults: Sequence[Fault]) -> list[str]:
    """Return the nodes that are running and connected to each other, whatever their disks do."""
    impaired = {
        node
        for fault in faults
        if not KINDS[fault.kind].leaves_nodes_usable
        for node in fault.nodes
    }
    return [node for node in nodes if node not in impaired]


def check(run: Run, faults: Sequence[Fault]) -> None:
    """If an episode's faults have left a majority usable, wait until it commits a new key.

    A write can take longer than any request, so a linearizable read also counts as proof.
    """
    usable = usable_nodes(list(run.urls), faults)
    if len(usable) <= len(run.urls) // 2:
        return
    connection = run.connect("liveness")
    path = f"/v1/kv/liveness/{faults[0].episode}"
    deadline = run.now() + SECONDS_MAX
    for node in cycle(usable):
        write = connection.send("PUT", path, b"1", node=node)
        if write.status == HTTPStatus.OK or (
            connection.send("GET", f"{path}?consistent", node=node).status == HTTPStatus.OK
        ):
            run.checked(Guarantee.LIVENESS)
            return
        if run.now() > deadline:
            sentence = f"{' and '.join(usable)} committed no write in {SECONDS_MAX:g} seconds."
            run.violated(Guarantee.LIVENESS, sentence, write.step(f"PUT {path} didn't succeed"))
            return
