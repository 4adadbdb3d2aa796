"""Applies good and bad changes to a running fleet and records the customer impact."""

import asyncio
import math
import random
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from tests.tools.outages import rows
from tests.tools.outages.fleet import Fleet
from tests.tools.outages.machine import until
from tests.tools.outages.results import (
    CALM_SECONDS,
    Command,
    GoodChange,
    Instance,
    Outage,
    Replay,
    Response,
    spans,
)
from tests.tools.outages.rows import End, Row, Setup

DEPLOYMENT_SECONDS = 30
"""The delay between a change and the simulated deployment, in ``--restart`` scenarios."""
CHURN_PAUSE_SECONDS = 15


async def replay(fleet: Fleet, row: Row) -> Outage:
    """Apply a scenario's change under protection, and then as a direct write.

    The direct write goes last because the fleet doesn't recover from it.
    """
    rule = await fleet.protect(rows.BAKE_SECONDS, rows.CONFIRM_SECONDS)
    async with _watching(fleet, row) as protected:
        protected.commands.append(rule)
        end = await _change_with_protection(fleet, row, protected.commands)
        with suppress(TimeoutError):  # the checks of the result name the instance
            await until(lambda: _is_calm(fleet, row), "the fleet recovers")

    for machine in [machine for machine in fleet.machines if machine.is_dead]:
        await fleet.retire(machine)
        await fleet.add()
    removal = await fleet.kvorum("protect", fleet.prefix, "--remove")
    async with _watching(fleet, row) as plain:
        plain.commands += [removal, await _write(fleet, row)]
        await asyncio.sleep(CALM_SECONDS)  # on a busy machine, the command can outlast the watch
    return Outage(row, plain, protected, end)


async def _write(fleet: Fleet, row: Row) -> Command:
    if row.change:
        return await fleet.kvorum("kv", "put", fleet.prefix + row.change[0], row.change[1])
    return await fleet.kvorum("kv", "delete", "--recurse", fleet.prefix, "--yes")


async def _change_with_protection(fleet: Fleet, row: Row, commands: list[Command]) -> End:
    """Try a direct write and then ``kvorum apply``, recording both in ``commands``."""
    values, index = fleet.stored()

    async def outdate_the_plan() -> None:
        nonlocal values, index
        commands.append(await fleet.apply("banner", "in-use"))
        values, index = fleet.stored()
        commands.append(await _write(fleet, row))

    if row.change:
        commands += [await _write(fleet, row), await fleet.apply(*row.change)]
    else:
        cleanup = ["apply", "--prefix", fleet.prefix, *(f"--delete={key}" for key in rows.SETTINGS)]
        commands.append(await fleet.kvorum(*cleanup, before_yes=outdate_the_plan))
    new_values, new_index = fleet.stored()
    if new_values != values:
        return End.WRITTEN
    if new_index != index:
        return End.REVERTED
    return End.WITHDRAWN if "has started" in commands[-1].output else End.REFUSED


@asynccontextmanager
async def _watching(fleet: Fleet, row: Row) -> AsyncIterator[Replay]:
    """Set up identical conditions for either run, and fill in the result after the block."""
    if row.first_is_idle:
        fleet.idle = {machine.name for machine in fleet.machines}
    result = Replay(0, [], [])
    began = time.monotonic()
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(asyncio.sleep(row.watch_seconds))
        if row.first_is_idle:
            tasks.create_task(_send_orders_to_all_but_the_first(fleet, row))
        if row.setup.restarts:
            tasks.create_task(_deploy(fleet))
        yield result
    ended = time.monotonic()
    result.seconds = ended - began
    for machine in sorted(fleet.machines, key=lambda machine: machine.name):
        responses = fleet.responses[machine.name]
        changed = spans(responses, lambda response: _may_run(response, row), began, ended)
        failing = spans(responses, lambda response: not response.is_ok, began, ended)
        instance = Instance(machine.name, machine.group, machine.is_dead, changed, failing)
        result.instances.append(instance)


def _may_run(response: Response, row: Row) -> bool:
    return response.settings is None or row.is_in(response.settings)


def _is_calm(fleet: Fleet, row: Row) -> bool:
    """Return whether all running instances are healthy and back on the old settings."""
    since = time.monotonic() - CALM_SECONDS
    living = (fleet.responses[machine.name] for machine in fleet.machines if not machine.is_dead)
    return not any(
        spans(
            responses,
            lambda response: not response.is_ok or _may_run(response, row),
            since,
            math.inf,
        )
        for responses in living
    )


async def _send_orders_to_all_but_the_first(fleet: Fleet, row: Row) -> None:
    """Wait for the cluster to pick the first canary, and send orders to all other instances."""

    def changed() -> list[str]:
        return [name for name, seen in fleet.responses.items() if _may_run(seen[-1], row)]

    await until(changed, "an instance has the change")
    fleet.idle = {changed()[0]}


async def _deploy(fleet: Fleet) -> None:
    """Restart only healthy shops, since restarting broken ones would help kvorum recover."""
    await asyncio.sleep(DEPLOYMENT_SECONDS)
    for machine in fleet.machines:
        if fleet.responses[machine.name][-1].is_ok:
            await machine.redeploy()
    await asyncio.sleep(CALM_SECONDS)


async def good_change(fleet: Fleet, setup: Setup, banner: str, chance: random.Random) -> GoodChange:
    """Roll out a harmless change while random instances are replaced."""
    began = time.monotonic()
    replaced = 0
    async with asyncio.TaskGroup() as tasks:
        rollout = tasks.create_task(fleet.apply("banner", banner))
        pause = chance.uniform(2, CHURN_PAUSE_SECONDS)
        while (await asyncio.wait([rollout], timeout=pause))[1]:
            await asyncio.gather(fleet.retire(chance.choice(fleet.machines)), fleet.add())
            replaced = replaced + 1
            pause = CHURN_PAUSE_SECONDS
    ended = time.monotonic()
    await until(
        lambda: all(response.at > ended for response in fleet.latest()), "all instances are asked"
    )
    has_arrived = all(
        response.is_ok and response.settings["banner"] == banner for response in fleet.latest()
    )
    oks = [
        response.is_ok
        for seen in fleet.responses.values()
        for response in seen
        if response.at > began
    ]
    return GoodChange(
        setup, rollout.result(), ended - began, replaced, has_arrived, len(oks), oks.count(False)
    )
