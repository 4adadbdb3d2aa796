"""A node that has lost its disk must find its own cluster, and must not live in another one."""

from raft.testing.servers import until
from service.agent.other_cluster import REMEMBER_SECONDS, OtherCluster
from tests.service.agent.agents_world import World, free_address, run, settled


def test_a_node_that_formed_a_second_cluster_says_what_to_do() -> None:
    """It stops being ready. The setting ``join`` alone causes a warning, and the advice works."""

    async def scenario(world: World) -> None:
        a = await settled(world.start(world.certificate("a"), name="a"))
        b = await world.join("b", a)
        await world.join("c", a)
        a = await world.wipe(a)
        await until(lambda: "formed a second cluster" in a.waits_for, "a is not ready")
        assert "start it with --join 127.0.0.1:" in a.waits_for
        assert not b.waits_for
        await a.stop()
        a = world.start(a.flags, join=b.address)
        await until(
            lambda: a.reporter and "join leads to cluster" in "".join(a.reporter.warnings()),
            "a warns",
        )
        await settled(await world.wipe(a))

    run(scenario)


def test_only_a_node_that_is_alone_and_listed_stops() -> None:
    """Other nodes warn. The problem ends when the other cluster has stopped."""
    now = [0.0]
    alone = OtherCluster("a", "ours", lambda: True, lambda: now[0])
    member = OtherCluster("a", "ours", lambda: False, lambda: now[0])
    alone.hear("theirs", "x:1", ["x", "y"])
    assert not alone.waits_for
    for one in (alone, member):
        one.hear("the\nirs", "x:1", ["x", "a"])
    assert "cluster the?irs" in alone.waits_for
    assert (member.waits_for, member.warnings) == ("", [alone.waits_for])
    now[0] += REMEMBER_SECONDS
    assert (alone.waits_for, member.warnings) == ("", [])


def test_a_node_returns_after_all_members_have_moved() -> None:
    """No address in its list of initial members is in the configuration any more."""

    async def scenario(world: World) -> None:
        names, addresses = "abc", [free_address() for _ in range(3)]
        ports = [address.partition(":")[2] for address in addresses]
        initial = ",".join(f"{n}=https://localhost:{p}" for n, p in zip(names, ports, strict=True))
        nodes = [
            world.start(world.certificate(name), name=name, peer_bind=one, initial_cluster=initial)
            for name, one in zip(names, addresses, strict=True)
        ]
        a, _, c = [await settled(node) for node in nodes]
        await until(
            lambda: all(
                one.address in addresses for one in a.server.status().configuration.members
            ),
            "the configuration has the advertised addresses",
        )
        await settled(await world.wipe(c))

    run(scenario)
