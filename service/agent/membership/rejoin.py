"""Lets a node rejoin after ``kvorum member keep`` removes it (docs/operations/members.md).

The command first marks the member as *released*, meaning that it's allowed to rejoin. A running
node becomes unready and stays out until it's restarted. A node that discovers its removal at
startup quarantines its data and rejoins as a new member.

In the meantime, a rejoin file records the cluster ID so that the node can't form or join a
different cluster. Repairs also write this file on nodes that use ``discover``.
"""

import asyncio
from collections.abc import Callable
from pathlib import Path

import msgspec

from raft.storage.failures import translate_os_error
from service.agent.membership.bootstrap import fetch_hellos
from service.agent.peer_calls import Call
from service.errors import FormationFailed
from service.process.files import replace_file
from service.process.polling import until_next

FILE = "returning.json"
INTERVAL_SECONDS = 0.25
LEAVING = (
    "'kvorum member keep' is about to remove this node; if the command was interrupted, run it"
    " again, and include this node's name if you want to keep it"
)


class RejoinInfo(msgspec.Struct, frozen=True):
    """The contents of the rejoin file.

    :param addresses: the members' addresses when this node quarantined its data.
    """

    cluster_id: str
    addresses: list[str]


class Released(Exception):
    """The leader has confirmed that this node was removed from the cluster and may join again."""

    def __init__(self, rejoin: RejoinInfo) -> None:
        super().__init__(f"this node was removed from cluster {rejoin.cluster_id} and is rejoining")
        self.rejoin = rejoin


async def report_leaving(is_released: Callable[[], bool], report: Callable[[str], None]) -> None:
    """Report :data:`LEAVING` when this node is marked for removal, and "" if that's undone."""
    is_leaving = False
    while True:
        was_leaving, is_leaving = is_leaving, is_released()
        if is_leaving != was_leaving:
            report(LEAVING if is_leaving else "")
        await asyncio.sleep(until_next(INTERVAL_SECONDS))


def store(data_dir: Path, rejoin: RejoinInfo) -> None:
    """Write the rejoin file. Call this before quarantining the node's data.

    :raises StorageError: if a disk operation fails.
    """
    try:
        replace_file(data_dir / FILE, msgspec.json.encode(rejoin))
    except OSError as error:
        raise translate_os_error("save the rejoin file", error, data_dir / FILE) from error


def load(data_dir: Path) -> RejoinInfo | None:
    """Read the rejoin file, or return None if there isn't one.

    :raises FormationFailed: if the file is unreadable or invalid.
    """
    try:
        return msgspec.json.decode((data_dir / FILE).read_bytes(), type=RejoinInfo)
    except FileNotFoundError:
        return None
    except (OSError, ValueError, RecursionError) as error:
        raise FormationFailed(
            f"{data_dir / FILE} can't be used ({error}); delete it to start as a new node"
        ) from error


def forget(data_dir: Path) -> None:
    """Delete the rejoin file."""
    (data_dir / FILE).unlink(missing_ok=True)


async def members_among(addresses: list[str], cluster_id: str, call: Call) -> list[str]:
    """Return the addresses where a member of this cluster responds."""
    responses = zip(addresses, await fetch_hellos(call, addresses), strict=True)
    return [
        address
        for address, hello in responses
        if hello and hello.cluster and hello.cluster.cluster_id == cluster_id
    ]
