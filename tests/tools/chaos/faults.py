"""The faults that the chaos test can inject.

Each function injects a fault, yields a description, and then clears the fault, leaving the cluster
to recover. Its docstring is the fault's title in the report.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from enum import Enum, auto
from random import Random

from kvorum import Client
from kvorum.errors import ClientError
from tests.support.polling import wait_until
from tests.tools.chaos import observer
from tests.tools.chaos.cluster import REDIS, Cluster

EMPTY_DISK = "find /data -mindepth 1 -delete"
START_SECONDS_MAX = 60.0
EMPTY_SECONDS = 2.0
STALL_SECONDS = 7.0
"""Long enough for a node to detect a stall and transfer leadership."""


@dataclass
class FaultTarget:
    """A fault's target and context.

    :ivar node: the node chosen by the schedule.
    :ivar hit: the nodes that the report shows as affected. A fault may add more.
    :ivar await_ready: waits for a restarted node to become ready, as an operator would.
    """

    cluster: Cluster
    node: str
    hit: list[str]
    random: Random
    await_ready: Callable[[str], None]

    @property
    def others(self) -> list[str]:
        """All nodes but the chosen one."""
        return [node for node in self.cluster.nodes if node != self.node]


def stop(aim: FaultTarget) -> Iterator[str]:
    """A node is stopped."""
    aim.cluster.control("stop", aim.node)
    yield f"{aim.node} is stopped"
    aim.cluster.control("start", aim.node)


def kill(aim: FaultTarget) -> Iterator[str]:
    """A node is killed."""
    aim.cluster.control("kill", aim.node)
    yield f"{aim.node} is killed"
    aim.cluster.control("start", aim.node)


def pause(aim: FaultTarget) -> Iterator[str]:
    """A node is paused."""
    aim.cluster.pause(aim.node)
    yield f"{aim.node} is paused"
    aim.cluster.control("unpause", aim.node)


def kill_all(aim: FaultTarget) -> Iterator[str]:
    """All nodes are killed."""
    aim.hit += aim.others
    aim.cluster.control("kill", *aim.hit)
    yield "all nodes are killed at once"
    aim.cluster.control("start", *aim.hit)


def stop_process(aim: FaultTarget) -> Iterator[str]:
    """A process is stopped."""
    yield from _end_process(aim, "TERM", "is stopped")


def kill_process(aim: FaultTarget) -> Iterator[str]:
    """A process is killed."""
    yield from _end_process(aim, "KILL", "is killed")


def pause_process(aim: FaultTarget) -> Iterator[str]:
    """A process is paused."""
    process = aim.random.choice(("agent", "worker"))
    aim.cluster.signal(aim.node, process, "STOP")
    yield f"the {process} of {aim.node} is paused"
    aim.cluster.signal(aim.node, process, "CONT")


def minority(aim: FaultTarget) -> Iterator[str]:
    """A minority is cut off."""
    aim.hit += aim.random.sample(aim.others, len(aim.others) // 2 - 1)
    rest = [node for node in aim.others if node not in aim.hit]
    with aim.cluster.dropping(_both_ways(aim.hit, rest)):
        yield f"{' and '.join(aim.hit)} can't reach the other nodes"


def rejected_connections(aim: FaultTarget) -> Iterator[str]:
    """A firewall rejects connections."""
    # To these peers, the node looks dead, although it may still hold a lease or even a quorum.
    peers = sorted(aim.random.sample(aim.others, aim.random.randint(1, len(aim.others))))
    # Let resets through, or each side's firewall would discard the other's rejections.
    match = "-p tcp ! --tcp-flags RST RST"
    target = "REJECT --reject-with tcp-reset"
    with aim.cluster.dropping(_both_ways([aim.node], peers), match, target):
        yield f"a firewall cuts {aim.node} off from {' and '.join(peers)} by rejecting connections"


def one_way(aim: FaultTarget) -> Iterator[str]:
    """The network fails in one direction."""
    is_deaf = aim.random.random() < 0.5
    links = [(other, aim.node) if is_deaf else (aim.node, other) for other in aim.others]
    with aim.cluster.dropping(links):
        yield f"all packets {'to' if is_deaf else 'from'} {aim.node} are lost"


def bridge(aim: FaultTarget) -> Iterator[str]:
    """Only one node reaches both sides."""
    middle, *rest = aim.random.sample(aim.others, len(aim.others))
    left, right = [aim.node, *rest[: len(rest) // 2]], rest[len(rest) // 2 :]
    aim.hit += rest
    with aim.cluster.dropping(_both_ways(left, right)):
        sides = f"{' and '.join(left)} from {' and '.join(right)}"
        yield f"the network separates {sides}; only {middle} reaches both sides"


def lost_packets(aim: FaultTarget) -> Iterator[str]:
    """Some packets are lost."""
    share = aim.random.choice((0.1, 0.2, 0.4))
    match = f"-m statistic --mode random --probability {share}"
    with aim.cluster.dropping(_both_ways([aim.node], aim.others), match):
        yield f"{share * 100:.0f}% of packets to and from {aim.node} are dropped"


def large_packets(aim: FaultTarget) -> Iterator[str]:
    """Large packets are lost."""
    match = "-m length --length 1001:65535"
    with aim.cluster.dropping(_both_ways([aim.node], aim.others), match):
        yield f"packets over 1,000 bytes to and from {aim.node} are dropped"


def new_address(aim: FaultTarget) -> Iterator[str]:
    """A node gets a new address."""
    aim.cluster.move(aim.node)
    yield f"{aim.node} gets a new IP address"


def slow_disk(aim: FaultTarget) -> Iterator[str]:
    """A disk is slow."""
    ms = aim.random.choice((200, 2_000, 8_000))
    with aim.cluster.turned(aim.node, "sync_ms", ms):
        yield f"{aim.node}'s disk takes {ms / 1000:g} seconds per fsync"


def slow_failover(aim: FaultTarget) -> Iterator[str]:
    """A node is killed while every disk is slow."""
    ms = aim.random.choice((1_000, 2_000))  # two in a row outlast any election timeout
    with ExitStack() as slow:
        for node in aim.others:
            slow.enter_context(aim.cluster.turned(node, "sync_ms", ms))
        aim.cluster.control("kill", aim.node)
        yield f"{aim.node} is killed, and the other disks take {ms / 1000:g} seconds per fsync"
    aim.cluster.control("start", aim.node)


def hung_state(aim: FaultTarget) -> Iterator[str]:
    """Writes to the state database hang."""
    with aim.cluster.turned(aim.node, "state_hung", 1):
        time.sleep(STALL_SECONDS)
        yield f"writes to the state database hang on {aim.node}"


def full_disk(aim: FaultTarget) -> Iterator[str]:
    """A disk is full."""
    mode, effect = aim.random.choice(((1, "no file can grow"), (2, "every write fails")))
    with aim.cluster.turned(aim.node, "disk_full", mode):
        yield f"{aim.node}'s disk is full, so {effect}"


def wiped_disk(aim: FaultTarget) -> Iterator[str]:
    """A disk is wiped."""
    aim.cluster.control("kill", aim.node)
    aim.cluster.on_machine(aim.node, EMPTY_DISK)
    yield f"{aim.node} is killed, and its disk is wiped"
    aim.cluster.control("start", aim.node)


def deleted_data(aim: FaultTarget) -> Iterator[str]:
    """Data is deleted under a running node."""
    # The node may create or remove files meanwhile, which makes find fail.
    aim.cluster.on_machine(aim.node, f"for _ in 1 2 3; do {EMPTY_DISK} && exit; done; exit 1")
    yield f"the data directory is emptied while {aim.node} runs, and the node later restarts"
    aim.cluster.control("stop", aim.node)
    # An empty node usually catches up before its web server starts. Keep it isolated until
    # clients have had a chance to read from it.
    with aim.cluster.dropping(_both_ways([aim.node], aim.others)):
        aim.cluster.control("start", aim.node)
        url = f"{aim.cluster.urls[aim.node]}/livez"
        deadline = time.monotonic() + START_SECONDS_MAX
        while not observer.ask(url)[0] and time.monotonic() < deadline:
            time.sleep(0.2)
        time.sleep(EMPTY_SECONDS)


def older_copy(aim: FaultTarget) -> Iterator[str]:
    """A disk is replaced by an older copy."""
    aim.cluster.pause(aim.node)
    aim.cluster.on_machine(aim.node, "rm -rf /copy; cp -a /data /copy")
    aim.cluster.control("unpause", aim.node)
    yield f"{aim.node}'s disk is copied, and the node later restarts from the outdated copy"
    aim.cluster.control("kill", aim.node)
    aim.cluster.on_machine(aim.node, f"{EMPTY_DISK}; cp -a /copy/. /data")
    aim.cluster.control("start", aim.node)


def clock(aim: FaultTarget) -> Iterator[str]:
    """A clock is wrong."""
    seconds, amount = aim.random.choice(((5, "5 s"), (120, "2 minutes"), (86_400, "a day")))
    sign, direction = aim.random.choice(((1, "ahead"), (-1, "behind")))
    with aim.cluster.turned(aim.node, "clock_seconds", sign * seconds):
        yield f"{aim.node}'s clock is {amount} {direction}"


def members(aim: FaultTarget) -> Iterator[str]:
    """A member leaves and joins again."""
    addresses = ",".join(aim.cluster.urls[node] for node in aim.others)

    def keep_others() -> bool:
        try:
            with Client(addresses, environ={}) as client:
                client.keep_members(aim.others, prepare=True)
                client.keep_members(aim.others)
        except ClientError as error:
            # After an address change, two followers only notice their dead connection once one of
            # them leads. Until it times out, the new leader refuses to remove the third voter.
            if error.kind != "member-silent" and 400 <= error.status < 500:
                raise
            print(f"retrying the removal of {aim.node}: {error}")
            return False
        return True

    wait_until(keep_others, f"{aim.node} is removed", interval_seconds=1)
    yield f"{aim.node} is removed from the cluster, and later joins as a new member"
    aim.cluster.control("stop", aim.node)
    aim.cluster.control("start", aim.node)


def rolling_restart(aim: FaultTarget) -> Iterator[str]:
    """The nodes restart one by one."""
    aim.hit += aim.others
    yield "the nodes restart one by one"
    for node in aim.hit:
        aim.cluster.control("stop", node)
        aim.cluster.control("start", node)
        aim.await_ready(node)


def kill_redis(aim: FaultTarget) -> Iterator[str]:
    """Redis is killed."""
    yield from kill(_at_redis(aim))


def pause_redis(aim: FaultTarget) -> Iterator[str]:
    """Redis is paused."""
    yield from pause(_at_redis(aim))


def full_redis(aim: FaultTarget) -> Iterator[str]:
    """Redis is full."""
    cluster = _at_redis(aim).cluster
    cluster.ask_redis("SETRANGE", "ballast", str(16 * 2**20), "x")
    cluster.ask_redis("CONFIG", "SET", "maxmemory", "16mb")
    yield f"{REDIS} is out of memory and rejects writes"
    cluster.ask_redis("CONFIG", "SET", "maxmemory", "0")
    cluster.ask_redis("DEL", "ballast")


def older_redis(aim: FaultTarget) -> Iterator[str]:
    """Redis starts from an old dump."""
    cluster = _at_redis(aim).cluster
    cluster.ask_redis("SAVE")
    yield f"{REDIS} saves a dump, and later restarts from it"
    cluster.control("kill", REDIS)
    cluster.control("start", REDIS)


def _at_redis(aim: FaultTarget) -> FaultTarget:
    aim.node = REDIS
    aim.hit[:] = [REDIS]
    return aim


def _end_process(aim: FaultTarget, signal: str, verb: str) -> Iterator[str]:
    process = aim.random.choice(("agent", "worker"))
    aim.cluster.signal(aim.node, process, signal)
    yield f"the {process} of {aim.node} {verb}"
    # Workers are respawned, but a node exits when its agent does and has to be restarted.
    if process == "agent":
        aim.cluster.control("wait", aim.node)
        aim.cluster.control("start", aim.node)


def _both_ways(some: list[str], others: list[str]) -> list[tuple[str, str]]:
    return [link for a in some for b in others for link in ((a, b), (b, a))]


class Claim(Enum):
    """What a fault needs exclusive use of, which limits the faults it can overlap with."""

    NOTHING = auto()
    REDIS = auto()
    NODE = auto()
    """No other fault may start or stop the same node."""
    VOTE = auto()
    """As above, and the node also loses its vote. Two such faults could break quorum."""
    ALL_NODES = auto()
    CLUSTER = auto()
    """All other nodes must be healthy."""


@dataclass(frozen=True)
class Kind:
    """A kind of fault."""

    cause: Callable[[FaultTarget], Iterator[str]]
    claim: Claim

    @property
    def name(self) -> str:
        """The name for ``--faults``."""
        return self.cause.__name__.replace("_", "-")

    @property
    def leaves_nodes_usable(self) -> bool:
        """Whether the nodes that it hits keep running, and stay connected."""
        return self.cause in {slow_disk, clock}

    @property
    def title(self) -> str:
        """The name in the report."""
        return str(self.cause.__doc__).rstrip(".")


_NETWORK = (
    minority,
    rejected_connections,
    one_way,
    bridge,
    lost_packets,
    large_packets,
    new_address,
)
_PROCESS = (stop_process, kill_process, pause_process)
_CLAIMS = {
    # A node only detects a rolled-back disk if its peers respond in time
    # (docs/operations/recovery.md#restore-a-node-from-a-disk-or-vm-image).
    Claim.CLUSTER: (older_copy, rolling_restart, slow_failover),
    Claim.VOTE: (members, wiped_disk, deleted_data),
    Claim.ALL_NODES: (kill_all,),
    Claim.NODE: (stop, kill, pause, *_PROCESS, full_disk, hung_state),
    Claim.REDIS: (kill_redis, pause_redis, full_redis, older_redis),
    Claim.NOTHING: (*_NETWORK, slow_disk, clock),
}
_ALL = [Kind(cause, claim) for claim, causes in _CLAIMS.items() for cause in causes]
KINDS = {kind.name: kind for kind in _ALL}
"""Overlapping faults start in this order, so that membership changes still have a quorum."""
