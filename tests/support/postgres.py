"""A temporary PostgreSQL server on the loopback interface."""

import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.cluster import free_ports
from tests.support.polling import wait_until

POSTGRES = max(map(str, Path("/usr/lib/postgresql").glob("*/bin/postgres")), default="")
"""The path of Debian's server binary, or an empty string if it isn't installed."""
USER = "postgres" if os.geteuid() == 0 else None
"""PostgreSQL refuses to run as root."""


@contextmanager
def running_postgres() -> Iterator[dict[str, str]]:
    """Run an empty server, and yield the ``PG*`` environment variables for connecting to it."""
    binaries = Path(POSTGRES).parent
    port = str(free_ports(1)[0])
    variables = {"PGHOST": "127.0.0.1", "PGPORT": port, "PGUSER": "postgres"}

    def is_ready() -> bool:
        return subprocess.call([binaries / "pg_isready", "--quiet"], env=variables) == 0

    # The postgres user can't reach pytest's temporary directories.
    with tempfile.TemporaryDirectory(prefix="kvorum-postgres-") as data:
        if USER:
            shutil.chown(data, USER)
        initdb = [binaries / "initdb", "--no-sync", "--no-locale", "-EUTF8", "-Upostgres", data]
        subprocess.run(initdb, user=USER, cwd=data, capture_output=True, check=True)
        command = [POSTGRES, "-D", data, "-F", "-k", "", "-h", "127.0.0.1", "-p", port]
        with subprocess.Popen(command, user=USER, cwd=data) as server:
            try:
                wait_until(is_ready, "PostgreSQL accepts connections")
                yield variables
            finally:
                server.send_signal(signal.SIGQUIT)
