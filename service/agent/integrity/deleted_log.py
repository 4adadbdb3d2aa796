"""Notices that the log of a running node was deleted.

Writes to a deleted file still succeed, so no error reveals this. The node does not end, because its
open files may be the last copy of the data, and a restart of all nodes would form an empty cluster.
"""

import asyncio
import logging
import os
from collections.abc import Callable
from pathlib import Path

from raft.storage.sqlite import FILE_NAME
from service.process.polling import until_next

POLL_SECONDS = 2.0

log = logging.getLogger(__name__)


async def watch(data_dir: Path, report: Callable[[str], None]) -> None:
    """Wait until the log is missing in ``data_dir``. Then call ``report`` once, with the reason why
    the node is not ready.
    """
    path = data_dir / FILE_NAME
    while await asyncio.to_thread(os.path.exists, path):  # noqa: ASYNC110 - there is no event for it
        await asyncio.sleep(until_next(POLL_SECONDS))
    reason = f"{path} was deleted or moved, so this node will not find its data at its next start"
    log.error("%s", reason)
    report(reason)
