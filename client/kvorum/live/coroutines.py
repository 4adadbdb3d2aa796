"""Runs the application's asynchronous health checks and callbacks on its own event loop."""

import asyncio
import inspect
import logging
import os
import threading
from collections.abc import Callable

from kvorum.live.lifecycle import process
from kvorum.live.lifecycle.servers import current_stacks

_POLL_SECONDS = 0.1

log = logging.getLogger("kvorum")


def blocking(function: Callable[..., object]) -> Callable[..., object]:
    """Wrap a function. If it returns an awaitable, the wrapper waits for the result.

    The awaitable runs on the event loop in which the function was wrapped. Programs often create
    their settings before their loop, so the loop of the main thread is the second choice.
    """
    home = asyncio._get_running_loop()  # noqa: SLF001 - asyncio exports it
    pid = os.getpid()

    def find_loop() -> asyncio.AbstractEventLoop | None:
        # In the child of a fork, the parent's loop still claims to run.
        return home if home and home.is_running() and pid == os.getpid() else _loop_of_main_thread()

    def call(*arguments: object) -> object:
        if not inspect.isawaitable(result := function(*arguments)):
            return result
        coroutine = asyncio.wait_for(result, None)  # not every awaitable is a coroutine
        # Settings.override calls from the thread of a test, which can't wait for its own loop.
        if asyncio._get_running_loop():  # noqa: SLF001 - asyncio exports it
            return asyncio.create_task(coroutine)
        if find_loop() is None:
            if threading.current_thread() is threading.main_thread():
                return asyncio.run(coroutine)
            log.warning("a health check or a callback waits for the program's event loop to start")
        while (loop := find_loop()) is None:
            process.pause(_POLL_SECONDS)
        return asyncio.run_coroutine_threadsafe(coroutine, loop).result()

    return call


def _loop_of_main_thread() -> asyncio.AbstractEventLoop | None:
    """Search the main thread's stack, because asyncio does not tell the loop of another thread."""
    loop: asyncio.AbstractEventLoop | None = None
    with current_stacks() as stacks:
        for frame in stacks.get(threading.main_thread().ident or 0, ()):
            if frame.f_code is asyncio.BaseEventLoop.run_forever.__code__:
                loop = loop or frame.f_locals["self"]
            elif frame.f_code is asyncio.Runner.run.__code__:  # uvloop has no frames of its own
                loop = loop or getattr(frame.f_locals["self"], "_loop", None)
    return loop
