"""Calls the functions that receive the agent's messages in a worker."""

import logging
from collections.abc import Callable
from typing import Any

log = logging.getLogger(__name__)


def notify(listener: Callable[[Any], None], message: Any) -> None:
    """Call a listener. If the listener raises an error, only log this error, so that the connection
    to the agent stays open.
    """
    try:
        listener(message)
    except Exception:
        log.exception(
            "a listener failed while it handled a message of type %s", type(message).__name__
        )
