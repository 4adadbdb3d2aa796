"""Creates the secret that signs the entries of the cache in Redis. All nodes share this secret, so
each can verify the entries of the others.
"""

import asyncio
import logging
from pathlib import Path
from secrets import token_bytes

from raft.errors import RaftError
from raft.runtime.server import RaftServer
from service.domain.commands import KeepNote, encode
from service.errors import StateUnreadable
from service.store.reader import Reader
from service.store.rows import internal_values

log = logging.getLogger(__name__)

PASS_SECONDS = 0.25
SECRET_BYTES = 32


async def provide(server: RaftServer, data_dir: Path) -> None:
    """Create the secret if it does not exist yet. Try again until it exists."""
    state = Reader(data_dir)
    wanted = KeepNote(internal_values.CACHE_SECRET, token_bytes(SECRET_BYTES))
    try:
        while True:
            try:
                if state.tables(internal_values.find_cache_secret)[0] is not None:
                    return
                await server.propose([encode(wanted)])
            except (RaftError, StateUnreadable, TimeoutError) as error:
                log.debug("the key that signs cache entries could not be created yet: %s", error)
            await asyncio.sleep(PASS_SECONDS)
    finally:
        state.close()
