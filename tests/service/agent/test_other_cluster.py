"""A node that has lost its disk must rejoin its original cluster instead of serving a second
one.
"""

import pytest

from raft.testing.servers import until
from service.agent.membership.other_cluster import REMEMBER_SECONDS, OtherCluster
from tests.support.agent.agent_cluster import AgentCluster, wait_until_settled

pytestmark = pytest.mark.slow


async def test_a_node_that_formed_a_second_cluster_says_what_to_do(cluster: AgentCluster) -> None:
    """The node becomes unready, and following the advice in its message fixes it."""
    a = await wait_until_settled(cluster.start(cluster.certificate("a"), name="a"))
    b = await cluster.join("b", a)
    await cluster.join("c", a)
    a = await cluster.wipe(a)
    await until(lambda: "formed a second cluster" in a.waits_for, "a is not ready")
    assert "start it with --join 127.0.0.1:" in a.waits_for
    assert not b.waits_for
    await a.stop()
    a = cluster.start(a.flags, join=b.address)
    await until(
        lambda: a.context and "join setting points to cluster" in "".join(a.context.warnings()),
        "a warns",
    )
    await wait_until_settled(await cluster.wipe(a))


def test_node_claimed_by_another_cluster_stops_serving_if_alone_and_warns_otherwise() -> None:
    """The condition clears once the other cluster stops."""
    now = [0.0]
    alone = OtherCluster("a", "ours", lambda: True, lambda: now[0])
    member = OtherCluster("a", "ours", lambda: False, lambda: now[0])
    alone.on_announcement("theirs", "x:1", ["x", "y"])
    assert not alone.waits_for
    for node in (alone, member):
        node.on_announcement("the\nirs", "x:1", ["x", "a"])
    assert "cluster the?irs" in alone.waits_for
    assert (member.waits_for, member.warnings) == ("", [alone.waits_for])
    now[0] += REMEMBER_SECONDS
    assert (alone.waits_for, member.warnings) == ("", [])


async def test_node_rejoins_after_all_members_changed_their_addresses(
    cluster: AgentCluster,
) -> None:
    """None of the node's initial member addresses is still in the Raft configuration."""
    *_, c = await cluster.form("a", "b", "c")
    initial = c.flags["initial_cluster"].replace("127.0.0.1", "localhost")
    await wait_until_settled(await cluster.wipe(c, initial_cluster=initial))
