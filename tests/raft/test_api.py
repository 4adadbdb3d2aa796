"""Tests that pin the Raft library's public API and check that it has no required dependencies."""

import inspect
import subprocess
import sys

import pytest

import raft
from raft import errors

PUBLIC = {
    "AddLearner AddVoter Change Demote JointChange LeaveJoint Relocate Remove Step",
    "Boundary Configuration Entry EntryKind HardState Member NodeId Promotion",
    "ConfigurationChanged LeaderChanged Observation PeerContact RoleChanged SnapshotEvent",
    "CommitStalled DiskRollbackDetected TermsSkipped",
    "Capture Ports RaftConfig RaftServer StateMachine",
    "Outcome PeerStatus Role Status",
    "open_node recover_cluster restore_cluster",
}


def test_the_package_exports_exactly_the_listed_names() -> None:
    classes = {
        name
        for name, value in vars(errors).items()
        if inspect.isclass(value) and issubclass(value, Exception)
    }
    assert set(raft.__all__) == classes | {name for line in PUBLIC for name in line.split()}
    assert sorted(raft.__all__) == raft.__all__
    assert all(hasattr(raft, name) for name in raft.__all__)


@pytest.mark.gate
def test_the_library_imports_without_third_party_packages() -> None:
    program = """
import sys
class Nobody:
    def find_spec(self, name, path=None, target=None):
        if name.split(".")[0] not in sys.stdlib_module_names and name.split(".")[0] != "raft":
            raise ImportError(f"{name} is out of reach")
sys.meta_path.insert(0, Nobody())
import raft
assert "raft.testing" not in sys.modules
import raft.storage.memory, raft.transport.memory, raft.testing.scripts.cluster
print(raft.RaftServer.__name__)
"""
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=False
    )
    assert (done.stdout, done.stderr) == ("RaftServer\n", "")


def test_the_public_server_methods_keep_their_signatures() -> None:
    found = {
        name: list(inspect.signature(value).parameters)[1:]
        for name, value in vars(raft.RaftServer).items()
        if inspect.isfunction(value) and not name.startswith("_")
    }
    assert found == {
        "start": [],
        "observe": ["observer"],
        "failure": [],
        "propose": ["commands", "timeout_seconds"],
        "barrier": ["timeout_seconds", "lease", "always_forward"],
        "change": ["wanted", "timeout_seconds", "seen"],
        "read": ["function", "timeout_seconds", "lease"],
        "snapshot": [],
        "erase": ["index"],
        "add_addresses": ["addresses", "verified"],
        "transfer": ["target", "timeout_seconds"],
        "status": [],
        "successors": [],
        "hand_over": ["timeout_seconds"],
        "retire": ["timeout_seconds"],
        "reconfigure": ["config"],
        "stop": [],
    }
    assert list(inspect.signature(raft.RaftServer).parameters) == [
        "node_id",
        "config",
        "ports",
        "stamp",
        "precede",
        "accept",
        "on_applied",
        "on_lease",
        "predict",
        "measure",
        "on_unknown",
        "jitter",
    ]
