"""A WSGI and Celery application whose requests, health check, and callback share one pool.

Each query appends ``process ID, backend ID, parameter, result`` to ``queries.log``.
"""

import os
import sys
from dataclasses import make_dataclass
from pathlib import Path
from typing import Any

from sqlalchemy import create_engine, text

import kvorum
import kvorum.celery

engine = create_engine("postgresql+psycopg:///postgres")


def query(customer: str) -> None:
    """Have PostgreSQL echo the customer's name, and log which connection was used."""
    with engine.connect() as connection:
        statement = text("SELECT pg_backend_pid(), :customer")
        backend, result = connection.execute(statement, {"customer": customer}).one()
    with Path("queries.log").open("a") as log:
        log.write(f"{os.getpid()} {backend} {customer} {result}\n")


settings = kvorum.settings(
    make_dataclass("App", [("pool_size", int)]),
    "shop/",
    timings=kvorum.Timings(60, 60, check_seconds=0.1),
)
settings.health_check(lambda: query("health"))
settings.on_change(lambda _old, _new: query("callback"))


def application(environ: dict[str, str], start_response: Any) -> list[bytes]:
    """Look up the customer named in the path."""
    query(environ["PATH_INFO"].lstrip("/"))
    start_response("200 OK", [])
    return []


if celery := sys.modules.get("celery"):
    folders = dict.fromkeys(("data_folder_in", "data_folder_out", "control_folder"), "queue")
    app = celery.Celery(broker="filesystem://", broker_transport_options=folders)
    app.conf.worker_prefetch_multiplier = 0
    app.task(name="query")(query)
    kvorum.celery.install()
