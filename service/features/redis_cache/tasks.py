"""The agent's side of the cache in Redis: it updates the entries, and creates their secret."""

import asyncio
import logging
from functools import partial
from secrets import token_bytes

from raft.errors import RaftError
from service.agent.feature_context import FeatureContext
from service.domain.commands import KeepNote
from service.errors import StateUnreadable
from service.store.rows import internal_values

log = logging.getLogger(__name__)

PASS_SECONDS = 0.25
SECRET_BYTES = 32


def register(context: FeatureContext) -> None:
    """Update the cache, if the settings contain the URL of a Redis server."""
    if not context.settings.redis_url:
        return
    from service.features.redis_cache.writer import CacheWriter  # noqa: PLC0415 - this import takes a twelfth of the start time, and only nodes with Redis need it

    async def update_entries() -> None:
        writer = CacheWriter(context.settings, context.node.cluster_id)
        with context.subscribe(
            writer.publish, on_reload=writer.configure, is_urgent=lambda: writer.met
        ):
            writer.start()
            try:
                await asyncio.Event().wait()
            finally:
                await asyncio.to_thread(writer.stop)

    context.add_task(update_entries)
    context.add_task(partial(_provide_secret, context))


async def _provide_secret(context: FeatureContext) -> None:
    """Create the secret with which all nodes sign the entries, unless it exists. This is no leader
    task, because the leader may be a node without Redis.
    """
    wanted = KeepNote(internal_values.CACHE_SECRET, token_bytes(SECRET_BYTES))
    while True:
        try:
            if context.read(internal_values.find_cache_secret) is not None:
                return
            await context.propose(wanted)
        except (RaftError, StateUnreadable, TimeoutError) as error:
            log.debug("the key that signs cache entries could not be created yet: %s", error)
        await asyncio.sleep(PASS_SECONDS)
