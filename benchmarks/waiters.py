"""What idle blocking queries cost, and how a change delays other requests.

Three nodes run with TLS and ACLs on. All queries go to one follower. First, ``--idle`` queries wait
for different keys. The growth of the node's memory (proportional set size) gives the cost of one
query. Then ``--hot`` further queries wait for one key, and later for one prefix. The benchmark
changes the key, and measures the responses and the requests for ``/livez`` during that time.

The exit code is 1 if a client got a wrong response or none.
"""

import argparse
import sys
import tempfile
from contextlib import closing
from pathlib import Path

from benchmarks.compare import wakeup
from benchmarks.compare.asker import Asker, Order
from benchmarks.compare.crowd import Crowd
from benchmarks.compare.ours import Kvorum
from benchmarks.compare.systems import started
from benchmarks.processes import end_on_sigterm, memory
from service.process.open_files import raise_limit

CHANGES = 5
PROBES_A_SECOND = 100.0


def measure(asker: Asker, system: Kvorum, idle: int, hot: int) -> bool:
    """Print all figures, and return whether every response was right."""
    follower = system.watched()
    node = system.cluster.nodes[system.addresses.index(follower)]
    probes = Order(
        (follower,), system.dialect, "", "live", "", 8, wakeup.LOAD_SECONDS_MAX, PROBES_A_SECOND
    )
    index, before = wakeup.read_index(follower, "idle/0"), sum(memory(node).values())
    with closing(Crowd(follower, idle)) as crowd:
        crowd.send(wakeup.DIALECT.wait(f"idle/{number}?", index) for number in range(idle))
        wakeup.await_waiting(system, crowd, idle)
        after = sum(memory(node).values())
        print(
            f"{idle:,} idle queries: the node grew from {before:.0f} to {after:.0f} MiB,"
            f" {(after - before) * 1024 / idle:.1f} KiB for each"
        )
        for name, target in (("key", f"{wakeup.KEY}?"), ("prefix", "watched/?recurse&")):
            found = wakeup.measure(asker, system, wakeup.Plan(hot, CHANGES, target, idle), probes)
            print(f"one {name}, {wakeup.described(found)}")
            if found["void"] or found["load"]["not_2xx"] or found["load"]["unanswered"]:
                return False
        crowd.check_silent()
    return True


def main() -> int:
    """Run it."""
    arguments = argparse.ArgumentParser(
        prog=sys.argv[0], description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    arguments.add_argument("--idle", type=int, default=10_000)
    arguments.add_argument("--hot", type=int, default=2_000)
    options = arguments.parse_args()
    end_on_sigterm()
    raise_limit()
    with (
        tempfile.TemporaryDirectory(prefix="kvorum-waiters-") as directory,
        Asker() as asker,
        started("kvorum", Path(directory)) as system,
    ):
        assert isinstance(system, Kvorum)
        return 0 if measure(asker, system, options.idle, options.hot) else 1
