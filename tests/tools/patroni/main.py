"""Test Patroni on kvorum and on Consul, as configured in docs/integrations.md. Takes 11 minutes.

First, it kills the PostgreSQL primary repeatedly on each store, with each Patroni connected
directly to one node, and times the lock's expiry and the new primary's first commit. To make runs
comparable, it renews the dead primary's session once and starts timing there, which is the worst
case. Both stores have to wait for the TTL, so expect similar results.

Then, through HAProxy and with ACLs, it kills each kvorum node while it leads and leaves it down
for longer than the TTL. Finally, it freezes a leader.

Exits with 1 if a node failure demotes the primary, a failover doesn't happen, a row is lost, or a
lock expires early. Failover times are printed for information only.
"""

import argparse
import os
import signal
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from statistics import median

import requests

from benchmarks.consul_nodes import ConsulCluster, find_consul
from tests.support.acl_cluster import AclCluster, documented_rules
from tests.support.balancer import HAPROXY, balancer
from tests.support.cluster import Cluster, Node
from tests.support.polling import wait_until
from tests.tools.patroni.databases import PATRONI, POSTGRES, Databases, Failover

TIMES = {"ttl": 20, "loop_wait": 2, "retry_timeout": 9}
"""Patroni's timing settings, in seconds. This is the shortest ``ttl`` that Consul allows."""
PATIENT_TIMES = {"ttl": 180, "loop_wait": 1, "retry_timeout": 60}
"""Generous timeouts, so that an incorrect response demotes the primary but a stall doesn't."""


@contextmanager
def running(
    make: Callable[[Path], Cluster], times: dict[str, int], *, balanced: bool
) -> Iterator[tuple[Cluster, Databases]]:
    """Run a store with three databases. After an error, print the end of each log."""
    with ExitStack() as stack:
        # The user postgres may have no access to the checkout or to $TMPDIR.
        temporary = tempfile.TemporaryDirectory(prefix="kvorum-patroni-", dir="/tmp")
        directory = Path(stack.enter_context(temporary))
        directory.chmod(0o755)
        try:
            cluster = make(directory)
            stack.callback(cluster.stop_all)
            cluster.start_all()
            urls = [node.url for node in cluster.nodes]
            if balanced:
                urls = [stack.enter_context(balancer(directory, urls))] * len(urls)
            rules = documented_rules("integrations.md#Patroni")
            token = cluster.new_token(rules) if isinstance(cluster, AclCluster) else None
            databases = Databases(directory, urls, times, token)
            stack.callback(databases.stop)
            databases.start()
            yield cluster, databases
        except Exception:
            for log in sorted(directory.glob("*.log")):
                print(f"--- {log.name}\n{log.read_text(errors='replace')[-3000:]}")
            raise


def compare(rounds: int) -> None:
    """Measure failovers on both stores in turn, and print the medians."""
    make_consul = partial(ConsulCluster, program=find_consul())
    results: dict[str, list[Failover]] = {"kvorum": [], "Consul": []}
    with (
        running(Cluster, TIMES, balanced=False) as (_, ours),
        running(make_consul, TIMES, balanced=False) as (_, theirs),
    ):
        for number in range(1, rounds + 1):
            for name, databases in (("kvorum", ours), ("Consul", theirs)):
                databases.check_replication()
                result = databases.fail_over("renew")
                print(f"failover {number} on {name}: {describe(result)}")
                assert result.free_seconds >= TIMES["ttl"], "the lock has ended early"
                results[name].append(result)
        ours.check_replication()
        theirs.check_replication()
    medians = {}
    for name, some in results.items():
        free, written = zip(*some, strict=True)
        medians[name] = median(written)
        text = describe(Failover(median(free), median(written)))
        print(f"median on {name}: {text} ({min(written):.3f} to {max(written):.3f} s)")
    print(f"kvorum minus Consul: {medians['kvorum'] - medians['Consul']:+.3f} s")


def describe(result: Failover) -> str:
    """Format a failover's two durations."""
    return (
        f"lock free after {result.free_seconds:.3f} s, write after {result.written_seconds:.3f} s"
    )


def make_leader(cluster: Cluster, node: Node) -> None:
    """Transfer leadership to a node. The loss of the leader is the hardest case for clients."""

    def leads() -> bool:
        url = f"{node.url}/v1/cluster/transfer?to={node.name}"
        requests.post(url, headers={"X-Consul-Token": cluster.token}, timeout=20)
        return cluster.leader() is node

    wait_until(leads, f"{node.name} leads")


def fail_nodes(*, quick: bool) -> None:
    """Kill each node behind the balancer, and check that the primary stays. Then fail over."""
    renewals = 2 if quick else TIMES["ttl"] // TIMES["loop_wait"] + 2
    times = PATIENT_TIMES if quick else TIMES
    with running(AclCluster, times, balanced=True) as (cluster, databases):
        for node in cluster.nodes:
            make_leader(cluster, node)
            node.kill()
            databases.primary.wait_for_renewals(renewals)
            databases.check_replication()
            cluster.start_all()
            print(f"killed {node.name} behind HAProxy: the primary wasn't demoted")
        if not quick:
            node = cluster.leader()
            try:
                for pid in node.pids():
                    os.kill(pid, signal.SIGSTOP)
                databases.primary.wait_for_renewals(renewals)
            finally:
                node.kill()
            print(f"froze {node.name} behind HAProxy: the primary wasn't demoted")
        databases.primary.wait_for_renewals(1)
        databases.fail_over("destroy")
        databases.check_replication()
        print(f"the primary was killed: {databases.primary.name} took over with all rows")


def main() -> None:
    """Check that the programs are installed, print their versions, and run the tests."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--failovers", type=int, default=10, help="number of failovers per store")
    parser.add_argument(
        "--quick", action="store_true", help="use short failures and skip the Consul comparison"
    )
    options = parser.parse_args()
    if not (PATRONI and POSTGRES and HAPROXY):
        parser.error("first run: apt install postgresql patroni python3-consul haproxy")
    os.umask(0o022)  # the user postgres must read its settings
    if options.failovers > 0 and not options.quick:
        if not find_consul():
            parser.error("first run: make consul")
        flags = {PATRONI: "--version", POSTGRES: "-V", HAPROXY: "-v", find_consul(): "version"}
        for command in flags.items():
            print(subprocess.check_output(command, text=True).splitlines()[0])
        compare(options.failovers)
    fail_nodes(quick=options.quick)
