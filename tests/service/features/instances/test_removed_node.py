"""A removed node gets no reports, so it must not present its view as the cluster's."""

from service.ipc.condition import Condition
from tests.support.reporting import Agents


def test_a_removed_node_refuses_to_list_instances(agents: Agents) -> None:
    worker = agents.worker
    assert agents.call("GET", "/v1/clients?prefix=app/")[0] == 200
    worker.agent.update_state(condition=Condition.REMOVED, reason="this node was removed")
    worker.until(lambda: worker.client.node_state.condition is Condition.REMOVED)
    status, problem = agents.call("GET", "/v1/clients?prefix=app/")
    assert (status, problem["type"]) == (503, "urn:kvorum:problem:no-leader")
    assert "this node was removed" in problem["detail"]
