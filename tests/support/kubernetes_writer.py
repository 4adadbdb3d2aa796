"""Runs in a pod, writes through the Service, and prints one line for each result.

One client keeps its connection, and one opens a new connection for each write. Neither repeats a
request. A third one prints the id of the cluster that answers.
"""

import itertools
import json
import os
import sys
import threading
import time
from contextlib import suppress
from http.client import HTTPConnection, HTTPException

HEADERS = {"X-Consul-Token": os.environ["TOKEN"]}


def report(line: str) -> None:
    """Print a line in one piece."""
    os.write(sys.stdout.fileno(), f"{line}\n".encode())


def write(name: str) -> None:
    """Write a new key five times a second."""
    connection = HTTPConnection("kvorum", 8500, timeout=10)
    for number in itertools.count():
        key = f"load/{name}/{number}"
        try:
            connection.request("PUT", f"/v1/kv/{key}", key, HEADERS)
            response = connection.getresponse()
            result = repr((response.status, response.read().strip()))
        except (OSError, HTTPException) as error:
            result = repr(error)
        is_good = result == "(200, b'true')"
        report(f"ok {key}" if is_good else f"failed {key} at {time.strftime('%X')}: {result}")
        if name == "new" or not is_good:
            connection.close()
        time.sleep(0.2)


def watch() -> None:
    """Ask for the id of the cluster twice a second."""
    while True:
        connection = HTTPConnection("kvorum", 8500, timeout=10)
        with suppress(OSError, HTTPException, ValueError, KeyError):
            connection.request("GET", "/v1/cluster/members?stale", headers=HEADERS)
            report(f"cluster {json.load(connection.getresponse())['cluster_id']}")
        connection.close()
        time.sleep(0.5)


if __name__ == "__main__":
    for client in ("kept", "new"):
        threading.Thread(target=write, args=[client]).start()
    watch()
