"""Live settings never cause the workers of a preforking server to share a database connection."""

import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
import requests

from tests.support.cluster import free_ports
from tests.support.live_shop import kill_group
from tests.support.polling import WAIT_TIMEOUT_SECONDS, wait_until
from tests.support.postgres import POSTGRES, running_postgres
from tests.support.settings_node import FakeSettingsNode

pytestmark = [pytest.mark.processes, pytest.mark.skipif(not POSTGRES, reason="needs PostgreSQL")]

CUSTOMERS = [f"customer{number}" for number in range(12)]
SERVERS = {
    "gunicorn": "-c python:kvorum.gunicorn -b {} -w2 --preload --max-requests 2 database_app",
    "celery": "-A database_app worker -c2 --max-tasks-per-child 2 --without-mingle",
}
SEND_TASKS = f"""
import celery, kvorum
kvorum.fixed_settings(pool_size=1)
from database_app import app
for customer in {CUSTOMERS}:
    app.send_task("query", [customer])
"""


@pytest.fixture(scope="module")
def postgres() -> Iterator[dict[str, str]]:
    """The environment variables for a real PostgreSQL server."""
    with running_postgres() as variables:
        yield variables


@pytest.mark.parametrize("server", SERVERS)
def test_recycled_workers_do_not_inherit_a_connection(
    server: str, postgres: dict[str, str], tmp_path: Path
) -> None:
    """Processes that share a connection can receive each other's rows."""
    shutil.copy(Path(__file__).parents[2] / "support/database_app.py", tmp_path)
    (tmp_path / "queue").mkdir()
    log = tmp_path / "queries.log"
    log.touch()
    address = f"127.0.0.1:{free_ports(1)[0]}"

    def queries(parameter: str = "") -> list[list[str]]:
        return [line.split() for line in log.read_text().splitlines() if parameter in line]

    with FakeSettingsNode(pool_size=1) as node, ExitStack() as stack:
        environ = postgres | {"KVORUM_HTTP_ADDR": node.url, "HOME": str(tmp_path)}
        command = [sys.executable, "-m", server, *SERVERS[server].format(address).split()]
        parent = subprocess.Popen(command, cwd=tmp_path, env=environ, process_group=0)
        stack.enter_context(parent)
        stack.callback(kill_group, parent.pid)
        wait_until(lambda: len(queries("health")) >= 10, "the health check has run")
        index = node.write(pool_size=2)
        node.wait_for_report(lambda report: not report["Worker"] and report["Index"] == index)
        wait_until(lambda: len(queries("callback")) >= 2, "the workers have run the callback")
        assert str(parent.pid) not in {pid for pid, *_ in queries()}

        if server == "celery":
            subprocess.run([sys.executable, "-c", SEND_TASKS], cwd=tmp_path, check=True)
        else:
            for customer in CUSTOMERS:
                assert requests.get(f"http://{address}/{customer}", timeout=WAIT_TIMEOUT_SECONDS).ok
        wait_until(lambda: len(queries("customer")) == len(CUSTOMERS), "all customers are served")
        wait_until(lambda: len(queries("callback")) > 2, "a new worker has run the missed callback")

        def count_requests() -> int:
            totals: dict[str, int] = {}
            for report in list(node.reports):
                total = report.get("Requests", {}).get("Total", 0)
                totals[report["ID"]] = max(total, totals.get(report["ID"], 0))
            return sum(totals.values())

        wait_until(lambda: count_requests() == len(CUSTOMERS), "each request is counted once")

    owners: dict[str, str] = {}
    for pid, backend, parameter, result in queries():
        assert result == parameter
        assert owners.setdefault(backend, pid) == pid
    assert len(owners) > 2


FORKING_APP = """
import dataclasses, os, threading, kvorum, sqlalchemy

engine = sqlalchemy.create_engine("postgresql+psycopg://", pool_pre_ping=True)
in_memory = sqlalchemy.create_engine("sqlite://")
settings = kvorum.settings(dataclasses.make_dataclass("Shop", [("pool_size", int)]), "shop/")
backends, checked = [], threading.Event()

def run(engine, statement):
    with engine.begin() as connection:
        return connection.exec_driver_sql(statement).scalar()

@settings.health_check
def healthy():
    if not checked.is_set():
        backends.append(run(engine, "SELECT pg_backend_pid()"))
        checked.set()

kvorum.register()
checked.wait()
in_memory.connect().exec_driver_sql("CREATE VIEW answers AS SELECT 42").connection.close()
if not os.fork():
    print(run(engine, "SELECT pg_backend_pid()") in backends, flush=True)
    print(run(in_memory, "SELECT * FROM answers"), flush=True)
    os._exit(0)
os.wait()
print(run(engine, "SELECT pg_backend_pid()") in backends)
"""


def test_a_forked_child_does_not_use_the_connection_that_a_check_opened(
    postgres: dict[str, str], tmp_path: Path
) -> None:
    """The parent's connection stays open, and an in-memory database survives the fork."""
    with FakeSettingsNode(pool_size=1) as node:
        environ = postgres | {"KVORUM_HTTP_ADDR": node.url, "HOME": str(tmp_path)}
        output = subprocess.check_output(
            [sys.executable, "-c", FORKING_APP], env=environ, timeout=WAIT_TIMEOUT_SECONDS
        )
    assert output.split() == [b"False", b"42", b"True"]


POOLS_APP = """
import dataclasses, gc, os, sqlite3, threading, kvorum, sqlalchemy as sa

class Connection(sqlite3.Connection):
    def __del__(self):  # asyncpg closes its socket here, even if another process shares it
        print("finalized", flush=True)

settings = kvorum.settings(dataclasses.make_dataclass("Shop", [("pool_size", int)]), "shop/")
finalizing = sa.create_engine("sqlite:///a.db", connect_args={"factory": Connection})
proxied = sa.create_engine("sqlite:///b.db")
in_memory = [
    sa.create_engine("sqlite://", poolclass=sa.QueuePool),
    sa.create_engine("sqlite:///file::memory:?uri=true", poolclass=sa.QueuePool),
    sa.create_engine("sqlite:///file:a?mode=memory&uri=true", poolclass=sa.QueuePool),
]
checked = threading.Event()

def is_own(engine):
    with engine.connect() as connection:
        return connection.info.setdefault("pid", os.getpid()) == os.getpid()

settings.health_check(checked.set)
kvorum.register()
checked.wait()
for engine in finalizing, proxied.execution_options(isolation_level="AUTOCOMMIT"), *in_memory:
    is_own(engine)
gc.collect()
if not os.fork():
    gc.collect()
    print("new pools:", *map(is_own, [finalizing, proxied, *in_memory]), flush=True)
else:
    os.wait()
os._exit(0)
"""


def test_a_fork_replaces_pools_without_finalizing_or_emptying_any(tmp_path: Path) -> None:
    """That includes one that was only used through ``execution_options()``."""
    with FakeSettingsNode(pool_size=1) as node:
        environ = {"KVORUM_HTTP_ADDR": node.url, "HOME": str(tmp_path)}
        command = [sys.executable, "-c", POOLS_APP]
        output = subprocess.check_output(
            command, cwd=tmp_path, env=environ, timeout=WAIT_TIMEOUT_SECONDS
        )
    assert output == b"new pools: True True False False False\n"
