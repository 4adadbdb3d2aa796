"""Send traffic from a pod until SIGTERM, then print each client's results as JSON.

Each argument describes one client as ``KIND=URL``. No client retries a failed request.
"""

import json
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import asdict

import requests

from tests.support.traffic import TIMEOUT_SECONDS, Traffic, downloading, get, keeping_alive, sending


@contextmanager
def pooling(url: str) -> Iterator[Traffic]:
    """Reuse one connection, and only reconnect when the server closes it."""
    with (
        requests.Session() as session,
        sending(lambda: session.get(url, timeout=TIMEOUT_SECONDS).raise_for_status()) as traffic,
    ):
        yield traffic


CLIENTS: dict[str, Callable[[str], AbstractContextManager[Traffic]]] = {
    "new": lambda url: sending(lambda: get(url)),
    "pooled": pooling,
    "keep-alive": keeping_alive,
    "download": downloading,
}


def main() -> None:
    """Run the clients named on the command line."""
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
    results = {}
    with ExitStack() as stack:
        for client in sys.argv[1:]:
            kind, _, url = client.partition("=")
            results[client] = stack.enter_context(CLIENTS[kind](url))
        print("started", flush=True)
        signal.sigwait({signal.SIGTERM})
    print(json.dumps({client: asdict(traffic) for client, traffic in results.items()}))


if __name__ == "__main__":
    main()
