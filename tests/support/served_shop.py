"""An application for real servers. Each piece of work leaves a file that names its settings.

The ``pool_size`` 4 fails the health check of all processes but the first, and 5 crashes them.
With 6, a worker gets the signal that gunicorn sends after its timeout. With 7, the parent of
a pool returns, and a child of Celery raises ``SystemExit``.
"""

import multiprocessing
import os
import signal
import sys
import time
from dataclasses import make_dataclass
from pathlib import Path
from typing import Any

import kvorum

settings = kvorum.settings(
    make_dataclass("App", [("pool_size", int)]),
    os.environ["PREFIX"],
    healthy=lambda: os.getpid() == os.getpgrp() or settings.current.pool_size != 4,
    timings=kvorum.Timings(60, 60, goodbye_seconds=30, check_seconds=1),
)


def work() -> None:
    """Use the settings."""
    Path(f"used-{(pool_size := settings.current.pool_size)}").touch()
    if pool_size == 5:
        os._exit(5)
    if pool_size == 6:
        signal.raise_signal(signal.SIGABRT)
    if pool_size == 7 and celery:
        raise SystemExit(7)
    time.sleep(0.1)


def application(_environ: object, respond: Any) -> list[bytes]:
    """For gunicorn and uWSGI."""
    work()
    respond("200 OK", [])
    return []


async def asgi(scope: Any, receive: Any, send: Any) -> None:
    """For uvicorn."""
    if scope["type"] == "lifespan":
        with settings:
            await receive()
            await send({"type": "lifespan.startup.complete"})
            await receive()
        await send({"type": "lifespan.shutdown.complete"})
        return
    work()
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body"})


if celery := sys.modules.get("celery"):
    Path("queue").mkdir()
    options = dict.fromkeys(("data_folder_in", "data_folder_out", "control_folder"), "queue")
    app = celery.Celery(broker="filesystem://", broker_transport_options=options)
    app.conf.worker_prefetch_multiplier = 0
    task = app.task(name="work")(work)
    for _ in range(1000):
        task.delay()

if __name__ == "__main__":
    initializer = settings.close if "--close" in sys.argv else None
    while settings.current.pool_size != 7:
        with multiprocessing.get_context("fork").Pool(2, initializer=initializer) as pool:
            for _ in range(5):
                pool.apply(work)
