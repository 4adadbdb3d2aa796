"""The instance list stays accurate as processes switch nodes and nodes fail."""

import itertools
from unittest import mock

import pytest

from raft.errors import NotLeader
from service.features.instances.model import Store
from tests.support.reporting import Agents, run


@pytest.mark.gate
def test_silent_process_is_listed_as_lost_for_an_hour(agents: Agents) -> None:
    """It keeps its last index. A process that shut down gracefully isn't listed."""
    index = agents.put("app/a")
    agents.report("crashed", node=1, Index=index)
    agents.report("ended", Index=index)
    agents.report("ended", 2, Goodbye=True)
    agents.wait(29)
    assert agents.states() == {"crashed": "current"}
    agents.wait(1)
    agents.put("app/a", b"2")
    (instance,) = agents.listed()["Clients"]
    assert (instance["State"], instance["Index"]) == ("lost", index)
    agents.wait(3595)
    assert agents.states() == {"crashed": "lost"}
    assert agents.nodes[1].clients.numbers()["client_processes_lost"] == 1
    agents.wait(5)
    assert agents.states() == {}


def test_late_older_report_does_not_replace_a_newer_one(agents: Agents) -> None:
    """The older report may arrive at the same node or a different one."""
    index = agents.put("app/a")
    agents.report("a", 3, node=1, Index=index)
    agents.report("a", 2, node=1)
    agents.report("a", 1, node=2)
    (instance,) = agents.listed()["Clients"]
    assert (instance["State"], instance["Processes"]) == ("current", 1)


def test_process_that_changes_nodes_leaves_no_old_report(agents: Agents) -> None:
    """The first node may have received the same report, whose response was lost."""
    agents.report("a", 1)
    for sequence in range(1, 6):
        agents.report("a", sequence, node=1)
        agents.wait(10)
        assert agents.states() == {"a": "current"}
    agents.nodes[1].restart()
    assert agents.states() == {}


@pytest.mark.parametrize("condition", ["up", "paused", "cut off"])
def test_process_stays_signed_off_after_the_node_it_notified_restarts(
    agents: Agents, condition: str
) -> None:
    """The node holding earlier reports may miss the shutdown report or receive a delayed one."""
    agents.report("a")
    agents.nodes[0].condition = condition
    agents.report("a", 3, node=1, Goodbye=True)
    agents.nodes[1].restart()
    agents.wait(100)
    agents.nodes[0].condition = "up"
    agents.report("a", 2)
    for _ in range(9):
        agents.wait(5)
        assert "lost" not in agents.states().values()
    assert agents.states() == {}


@pytest.mark.parametrize("condition", ["paused", "cut off"])
def test_cluster_outage_does_not_mark_processes_as_lost(agents: Agents, condition: str) -> None:
    """Lost processes stay lost, and any that crashed during the outage become lost."""
    agents.report("lost")
    agents.wait(30)
    agents.report("crashes")
    agents.report("waits")
    agents.at.condition = condition
    agents.wait(100)
    agents.at.condition = "up"
    agents.wait(10)
    assert agents.states() == {"lost": "lost", "crashes": "current", "waits": "current"}
    agents.report("waits", 2)
    agents.wait(21)
    assert agents.states() == {"lost": "lost", "crashes": "lost", "waits": "current"}


def test_partitioned_node_lists_its_own_clients_but_refuses_new_reports(agents: Agents) -> None:
    """Each side lists the nodes that it couldn't reach."""
    agents.report("a")
    agents.report("b", node=1)
    agents.at.condition = "cut off"
    agents.worker.agent.failing = "no-leader"
    agents.worker.agent.update_state(leader_known=False, leading=False)
    agents.worker.until(lambda: not agents.worker.client.node_state.leader_known)
    assert agents.send("a", 2)[0] == 503
    with pytest.raises(NotLeader):
        run(agents.at.store(Store([])))
    assert (agents.states(), agents.listed()["Unreachable"]) == ({"a": "current"}, ["n2", "n3"])
    agents.at = agents.nodes[2]
    assert agents.states() == {"b": "current"}
    assert agents.listed()["Summary"].endswith("couldn't reach n1, so this list may be incomplete")


def test_a_node_visits_its_records_only_when_something_has_changed(agents: Agents) -> None:
    """Writes, state changes, and missed reports count as changes. Identical reports don't."""
    sequence = itertools.count(1)
    index = agents.put("app/x")

    def counted(state: str, index: int) -> float:
        agents.report("a", next(sequence), Index=index)
        agents.wait(10)
        return agents.nodes[0].clients.numbers()[f"client_processes_{state}"]

    assert counted("current", index) == 1
    with mock.patch("service.features.instances.table.Table.sweep", side_effect=AssertionError):
        assert [counted("current", index) for _ in range(4)] == [1] * 4
    newer = agents.put("app/y")
    assert (counted("behind", index), counted("current", newer)) == (1, 1)
    agents.wait(30)
    assert agents.nodes[0].clients.numbers()["client_processes_lost"] == 1
    assert counted("lost", newer) == 0
