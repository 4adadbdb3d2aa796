"""The lock guide's SQL keeps accepting new lock holders after a restore and after a recovery."""

import io
import re
import shutil
import subprocess
from pathlib import Path

import pytest
import sqlalchemy

import kvorum
from tests.support.cluster import Node, running
from tests.support.polling import wait_until
from tests.support.postgres import POSTGRES, running_postgres
from tests.support.terminal import TOP

pytestmark = [pytest.mark.processes, pytest.mark.timeout(600)]


def take_lock(node: Node) -> int:
    with kvorum.Client(node.url) as client, client.lock("jobs/.lock") as lock:
        return lock.token


@pytest.mark.skipif(not POSTGRES, reason="PostgreSQL is not installed")
def test_fencing_tokens_rise_across_clusters(tmp_path: Path) -> None:
    page = (TOP / "docs/guides/locks.md").read_text()
    alter, update = re.findall(r"```sql\n(.*?)```", page, re.DOTALL)
    for name in ("lost", "restored"):
        (tmp_path / name).mkdir()
    with running_postgres() as variables:
        url = "postgresql+psycopg://{PGUSER}@{PGHOST}:{PGPORT}".format(**variables)
        engine = sqlalchemy.create_engine(url, poolclass=sqlalchemy.NullPool)
        with engine.begin() as database:
            database.exec_driver_sql("CREATE TABLE reports AS SELECT 1 AS id, '' AS body")
            database.exec_driver_sql(alter)

            def writes(token: int) -> bool:
                values = {"id": 1, "body": "new", "token": token}
                return database.execute(sqlalchemy.text(update), values).rowcount == 1

            with running(tmp_path / "lost", 1) as cluster:
                [node] = cluster.nodes
                with kvorum.Client(node.url) as client:
                    backup = b"".join(client.save_snapshot())
                token = max(take_lock(node) for _ in range(20))
                assert writes(token)

            with running(tmp_path / "restored", 2) as cluster:
                survivor, other = cluster.nodes
                with kvorum.Client(survivor.url) as client:
                    client.restore_snapshot(io.BytesIO(backup))
                assert (writes(take_lock(survivor)), writes(token)) == (True, False)

                # Recover from an old copy, like a node that missed the last writes.
                survivor.terminate()
                sockets = shutil.ignore_patterns("*.sock")
                shutil.copytree(survivor.data_dir, tmp_path / "behind", ignore=sockets)
                cluster.start_all()
                token = max(take_lock(survivor) for _ in range(20))
                assert writes(token)
                cluster.kill_all()
                survivor.wipe()
                other.wipe()
                (tmp_path / "behind").rename(survivor.data_dir)
                program = Path(survivor.python).with_name("kvorum")
                recover = [
                    program,
                    "data",
                    "recover",
                    survivor.data_dir,
                    "--assume-fenced",
                    "--yes",
                ]
                subprocess.run(recover, env=survivor.environ, check=True)
                cluster.start_all()
                wait_until(lambda: set(other.suffrages().values()) == {"voter"}, "n2 has rejoined")
                assert (writes(take_lock(other)), writes(token)) == (True, False)
                subprocess.run([program, "check", "--http-addr", other.url], check=True)
