"""The examples run."""

import asyncio

from raft.examples import counter


def test_the_nodes_of_the_counter_example_agree_on_the_sum() -> None:
    """Three nodes agree on the sum of what was added at each of them."""
    assert asyncio.run(counter.main()) == [55, 55, 55]
