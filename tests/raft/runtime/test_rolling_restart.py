"""Tests for leadership changes during a rolling restart."""

from itertools import permutations

import pytest

from raft.testing.servers import Servers, until


async def restart_all(servers: Servers, order: tuple[str, ...]) -> list[str]:
    """Gracefully restart the servers one at a time, and return the sequence of leaders."""
    leaders = [await servers.wait_for_leader()]
    for name in order:
        await servers[name].retire(5)
        rest = [other for other in servers.names if other != name]
        leaders.append(await servers.wait_for_leader(*rest))
        contact = servers[leaders[-1]].driver.contact
        await servers.stop(name)
        await until(
            lambda name=name, contact=contact: contact.is_lost(name),
            "the leader has noticed that it is away",
        )  # type: ignore[misc]  # mypy can't infer it
        await servers.start(name)
        leaders.append(await servers.wait_for_leader())
        await servers[leaders[-1]].propose([b"after " + name.encode()])
        await until(
            lambda: len({machine.position for machine in servers.machines.values()}) == 1,
            "all have caught up",
        )
    return [
        leader
        for number, leader in enumerate(leaders)
        if number == 0 or leader != leaders[number - 1]
    ]


@pytest.mark.gate
@pytest.mark.parametrize("order", list(permutations("abc")), ids="".join)
async def test_a_rolling_restart_moves_leadership_at_most_twice(order: tuple[str, ...]) -> None:
    """Leadership goes to a server that has already been restarted, if there is one."""
    async with Servers("abc", keeps=True) as servers:
        # Worst case: the first restart already forces a leadership transfer.
        while (leader := await servers.wait_for_leader()) != order[0]:
            await servers[leader].barrier()
            await servers[leader].transfer(order[0])
        term = servers[leader].status().term
        led = await restart_all(servers, order)
        moves = len(led) - 1
        assert moves == 2, led
        assert servers[led[-1]].status().term - term == moves
