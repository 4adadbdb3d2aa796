"""An application that prints its live settings, and exits once they're in its disk cache.

The cache's file name depends on the node's address, so the application always uses the same one and
redirects it to the local port in its first argument.
"""

import dataclasses
import json
import os
import socket
import sys
import time
from pathlib import Path

import kvorum


@dataclasses.dataclass(frozen=True)
class Settings:
    """The fields of ``labels`` have no type, so their values depend on the keys' flags."""

    pool_size: int
    greeting: str
    labels: dict[str, object]


def main(port: str) -> None:
    resolve = socket.getaddrinfo
    socket.getaddrinfo = lambda _host, _port, *rest, **more: resolve(
        "127.0.0.1", port, *rest, **more
    )
    names = {field.name for field in dataclasses.fields(kvorum.Timings)}
    no_delay = dict.fromkeys(names & {"cache_delay_seconds", "copy_seconds"}, 0.0)  # 1.3's name
    client = kvorum.Client("http://kvorum.invalid:8500", os.environ["TOKEN"])
    settings = kvorum.settings(Settings, "app/", client=client, timings=kvorum.Timings(**no_delay))
    print(json.dumps(dataclasses.asdict(settings.current)))
    while not any(Path(os.environ["KVORUM_COPY_DIR"]).glob("*.json")):
        time.sleep(0.05)


if __name__ == "__main__":
    main(sys.argv[1])
