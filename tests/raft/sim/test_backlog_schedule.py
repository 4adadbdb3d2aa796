"""A schedule that misses the simulator's time limit for liveness (docs/testing.md)."""

import pytest

from raft.testing.world import ScheduleFailed, World


def test_a_long_backlog_is_committed_late_but_completely() -> None:
    """With one small message in flight to each follower, 2,669 uncommitted entries take more than
    the allowed 20 election timeouts. Three timeouts later, all nodes agree.
    """
    world = World(51479)
    with pytest.raises(ScheduleFailed, match="liveness: 20 election timeouts"):
        world.run()
    nodes = list(world.nodes.values())
    end_ms = world.now + 3 * world.plan.config.election_timeout_ms
    assert world._run_until(end_ms, lambda: world._of_one_mind(nodes))
    for node in nodes:
        world.checkers.finish(node)
