"""Smoke tests for the Raft library's examples."""

import asyncio

import pytest

from raft.examples import counter


@pytest.mark.gate
def test_the_nodes_of_the_counter_example_agree_on_the_sum() -> None:
    assert asyncio.run(counter.main()) == [55, 55, 55]
