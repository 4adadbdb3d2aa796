"""Requests customers' orders from a guide's sample application, and logs each result.

Arguments: the number of customers, the seconds between a thread's requests, and then one target per
thread, either a local port or ``celery``.
The output has the same format as the log of the service in ``docs/python/services.md``.
"""

import http.client
import itertools
import json
import os
import sys
import threading
import time
from contextlib import closing
from functools import partial

LIFETIME_SECONDS = 900
TIMEOUT_SECONDS = 180
"""Requests queue up while a server restarts, which can take a minute on a busy machine."""


def ask_server(port: int, customer: str) -> object:
    """Return the customer's items, or None if the server is restarting."""
    with closing(
        http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_SECONDS)
    ) as connection:
        try:
            connection.request("GET", f"/orders/{customer}")
            response = connection.getresponse()
            return json.load(response) if response.status == 200 else "failed"
        except ConnectionError:
            return None


def ask_worker(customer: str) -> object:
    """Return the customer's items from a Celery task."""
    from tasks import list_orders  # noqa: PLC0415 - only the Celery guide has this module

    return list_orders.delay(customer).get(timeout=TIMEOUT_SECONDS)


def send_requests(target: str, customers: range, interval: float) -> None:
    """Send up to one request per interval."""
    ask = ask_worker if target == "celery" else partial(ask_server, int(target))
    for number in itertools.cycle(customers):
        try:
            result = ask(f"customer{number}")
        except Exception as error:  # noqa: BLE001 - the test evaluates the log
            result = f"failed with {type(error).__name__}"
        if result is not None:
            os.write(1, f"customer{number}: {result}\n".encode())
        # Send on a common beat, so that the threads' requests overlap.
        time.sleep(interval - time.monotonic() % interval)


def main() -> None:
    """Give each thread its own customers, so that swapped responses can't go unnoticed."""
    count, interval, *targets = sys.argv[1:]
    for offset, target in enumerate(targets):
        customers = range(offset, int(count), len(targets))
        arguments = target, customers, float(interval)
        threading.Thread(target=send_requests, args=arguments, daemon=True).start()
    time.sleep(LIFETIME_SECONDS)


if __name__ == "__main__":
    main()
