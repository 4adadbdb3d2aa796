"""Workloads that read, import, or delete many keys at once."""

import itertools
import json
import os
import subprocess
import tempfile
import time
from base64 import b64encode
from pathlib import Path

from benchmarks import acl
from benchmarks.compare.dialects import Dialect, Names, Requests, http, values
from benchmarks.compare.systems import InvalidMeasurement, System, settle

FOLDER = b"large/checkout/production/eu-west/"
NAMES = [FOLDER + b"k%d" % number for number in range(10_000)]
LISTINGS = 15
IMPORTED_KEYS = 500
DELETED_KEYS = 2_000
COMMAND_SECONDS = 120.0


def first_listings(dialect: Dialect, _names: Names) -> Requests:
    """List the same keys under ever longer prefixes, too many for kvorum to keep their pages."""
    lengths = range(FOLDER.index(b"/"), len(FOLDER))
    return itertools.cycle([dialect.read_prefix(FOLDER[: length + 1]) for length in lengths])


def same_listing(dialect: Dialect, _names: Names) -> Requests:
    return itertools.repeat(dialect.read_prefix(FOLDER))


def list_after_writes(system: System, connections: int) -> list[float]:
    """Alternate between writing one of the keys and listing them all, and time the listings."""
    turns = [system.dialect.put(NAMES), same_listing(system.dialect, NAMES)]
    requests = itertools.islice(map(next, itertools.cycle(turns)), 2 * LISTINGS)
    return list(system.send(requests, connections).latencies[1::2])


def import_keys(system: System, _connections: int) -> list[float]:
    """Time the system's own ``kv import`` command, including its startup."""
    folder = _new_folder()
    return [_import(system, folder, _names(folder, IMPORTED_KEYS))]


def prune_keys(system: System, _connections: int) -> list[float]:
    """Time an import that keeps one key and deletes the others."""
    folder = _new_folder()
    names = _names(folder, IMPORTED_KEYS + 1)
    system.send(system.dialect.fill(names), 4)
    settle([system])
    return [_import(system, folder, names[:1], "--prune", folder.decode(), "--yes")]


def delete_keys(system: System, connections: int) -> list[float]:
    """Time the deletion of existing keys, with one request for each."""
    names = _names(_new_folder(), DELETED_KEYS)
    system.send(system.dialect.fill(names), 4)
    settle([system])
    deletes = (http(b"DELETE /v1/kv/" + name) for name in names)
    figures = system.send(deletes, connections)
    return [figures.ended[-1] - figures.began]


def _new_folder() -> bytes:
    return b"bulk/%d/" % time.time_ns()


def _names(folder: bytes, count: int) -> Names:
    return [folder + b"k%d" % number for number in range(count)]


def _import(system: System, folder: bytes, names: Names, *options: str) -> float:
    """Import keys from a Consul export, and check that the folder then holds exactly those."""
    expected = dict(zip(names, values(), strict=False))
    entries = [
        {"key": name.decode(), "flags": 0, "value": b64encode(value).decode()}
        for name, value in expected.items()
    ]
    family = "KVORUM" if system.is_kvorum else "CONSUL"
    with tempfile.TemporaryDirectory(prefix="kvorum-import-") as directory:
        Path(directory, "keys.json").write_text(json.dumps(entries))
        file = "keys.json" if system.is_kvorum else "@keys.json"
        environment = {
            "PATH": os.defpath,
            "HOME": directory,
            f"{family}_HTTP_ADDR": system.cluster.leader().url,
            f"{family}_HTTP_TOKEN": acl.TOKEN,
        }
        began = time.monotonic()
        try:
            subprocess.run(
                [system.cli, "kv", "import", file, *options],
                cwd=directory,
                env=environment,
                capture_output=True,
                timeout=COMMAND_SECONDS,
                check=True,
            )
        except (subprocess.CalledProcessError, subprocess.TimeoutExpired) as error:
            raise InvalidMeasurement(f"{error} {(error.stderr or b'')[-300:]!r}") from error
        seconds = time.monotonic() - began
    if system.read_all(folder) != expected:
        raise InvalidMeasurement("the stored keys differ from the imported ones")
    return seconds
