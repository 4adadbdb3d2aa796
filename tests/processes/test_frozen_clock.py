"""Reads from a leader that was paused together with its clock, as a hypervisor can do."""

import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing
from pathlib import Path

import pytest

from service.store.reader import Reader
from service.store.rows.acl import read_mode
from tests.support.cluster import running
from tests.support.polling import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.gate]

STOPPABLE_CLOCK = """
import os, pathlib, time

def clock_gettime_ns(clock, real=time.clock_gettime_ns):
    stopped_at = pathlib.Path(__file__).with_name(os.environ["KVORUM_NAME"] + ".clock")
    if clock == time.CLOCK_BOOTTIME and stopped_at.exists():
        return int(stopped_at.read_text())
    return real(clock)

if "KVORUM_NAME" in os.environ:
    time.clock_gettime_ns = clock_gettime_ns
"""


@pytest.mark.parametrize(
    ("settings", "expected"),
    [({}, b"new"), ({"KVORUM_RAFT_LEASE_DRIFT_PERCENT": "10"}, b"old")],
    ids=["default", "leases"],
)
def test_only_a_lease_lets_a_frozen_leader_serve_an_overwritten_value(
    tmp_path: Path, settings: dict[str, str], expected: bytes
) -> None:
    """The case with leases proves that the test can produce a stale read."""
    (tmp_path / "sitecustomize.py").write_text(STOPPABLE_CLOCK)
    with running(tmp_path, 3, {"PYTHONPATH": str(tmp_path), **settings}) as cluster:
        leader, follower = cluster.leader(), cluster.followers()[0]
        # Workers need the agent while a change to the ACLs is waiting to be applied.
        with closing(Reader(leader.data_dir)) as state:
            wait_until(lambda: state.tables(read_mode)[0] is not None, "the ACL mode is stored")
        before = time.clock_gettime_ns(time.CLOCK_BOOTTIME)
        leader.store("database", b"old")
        # A quorum confirms this read, which also renews the lease if there is one.
        assert leader.get("database", "raw&consistent").content == b"old"
        workers = leader.worker_pids()
        with ThreadPoolExecutor(1) as pool:
            with leader.paused():
                for worker in workers:
                    os.kill(worker, signal.SIGSTOP)
                (tmp_path / f"{leader.name}.clock").write_text(str(before))
                wait_until(lambda: follower.put("database", b"new").ok, "a new leader writes")
                # The workers wake up first, so the agent can't learn of the new term in time.
                for worker in workers:
                    os.kill(worker, signal.SIGCONT)
                read = pool.submit(leader.get, "database")
                wait([read], timeout=30 if settings else 1)
            assert read.result().content == expected
