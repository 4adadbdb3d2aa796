"""A seat reservation service that runs as three processes and never books a seat twice.

Run ``python -m raft.examples.seats NAME`` for ``a``, ``b``, and ``c``. The nodes store their data
under ``seats-data/`` and serve this API on ports 7201 to 7203:

* ``PUT /seats/SEAT`` books a seat for the name in the request body.
* ``GET /seats`` lists the bookings.
* ``GET /status`` shows which node is the leader.
"""
# ruff: noqa: T201 - the example prints its address

import argparse
import asyncio
import json
import os
import signal
import sys
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from typing import Any

from raft import Member, RaftError, RaftServer, open_node
from raft.storage.machine import MemoryMachine

MEMBERS = {
    "a": Member(id="a", name="a", address="127.0.0.1:7301"),
    "b": Member(id="b", name="b", address="127.0.0.1:7302"),
    "c": Member(id="c", name="c", address="127.0.0.1:7303"),
}
API_PORTS = {"a": 7201, "b": 7202, "c": 7203}

Response = tuple[HTTPStatus, object]


class Seats(MemoryMachine):
    """The replicated state: who has booked each seat."""

    def __init__(self) -> None:
        self.owners: dict[str, str] = {}

    def execute(self, command: bytes) -> bytes:
        """Book a seat if it's free, and return its owner. Repeating a command has no effect."""
        booking = json.loads(command)
        return self.owners.setdefault(booking["seat"], booking["name"]).encode()

    def dump(self) -> bytes:
        """Serialize the bookings for a snapshot."""
        return json.dumps(self.owners).encode()

    def load(self, state: bytes) -> None:
        """Replace the bookings with those in a snapshot."""
        self.owners = json.loads(state)


class Api:
    """Translates requests into Raft proposals and reads."""

    def __init__(self, node: RaftServer, seats: Seats) -> None:
        self._node = node
        self._seats = seats

    async def respond(self, method: str, path: str, body: str) -> Response:
        """Return the status code and JSON document for a request."""
        try:
            match method, path.strip("/").split("/"):
                case "PUT", ["seats", seat]:
                    return await self._book(seat, body.strip())
                case "GET", ["seats"]:
                    # Return a copy, because the state can change as soon as the read finishes.
                    return HTTPStatus.OK, await self._node.read(lambda: dict(self._seats.owners))
                case "GET", ["status"]:
                    return HTTPStatus.OK, {"leader": self._node.leader}
        except RaftError as error:
            return HTTPStatus.SERVICE_UNAVAILABLE, {"error": str(error), "outcome": error.outcome}
        return HTTPStatus.NOT_FOUND, {"error": "use PUT /seats/SEAT, GET /seats, or GET /status"}

    async def _book(self, seat: str, name: str) -> Response:
        if not name:
            return HTTPStatus.BAD_REQUEST, {"error": "send a name in the request body"}
        (result,) = await self._node.propose([json.dumps({"seat": seat, "name": name}).encode()])
        owner = result.decode()
        if owner != name:
            return HTTPStatus.CONFLICT, {"error": f"{seat} is already booked by {owner}"}
        return HTTPStatus.OK, {seat: owner}


class Handler(BaseHTTPRequestHandler):
    """Passes each request from its thread to the event loop, since a node isn't thread-safe."""

    def __init__(self, api: Api, loop: asyncio.AbstractEventLoop, *args: Any) -> None:
        self._api = api
        self._loop = loop
        super().__init__(*args)

    def _serve(self) -> None:
        length = self.headers.get("Content-Length", "0")
        if not length.isdecimal():
            self.send_error(HTTPStatus.BAD_REQUEST, "Invalid Content-Length")
            return
        body = self.rfile.read(int(length)).decode(errors="replace")
        response = self._api.respond(self.command, self.path, body)
        status, document = asyncio.run_coroutine_threadsafe(response, self._loop).result()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(document).encode() + b"\n")

    do_GET = do_PUT = do_POST = do_DELETE = _serve  # noqa: N815 - http.server requires these names


async def serve_api(node: RaftServer, seats: Seats) -> None:
    """Serve HTTP requests until the task is canceled or the node fails."""
    port = API_PORTS[node.node_id]
    handler = partial(Handler, Api(node, seats), asyncio.get_running_loop())
    with ThreadingHTTPServer(("127.0.0.1", port), handler) as server:
        Thread(target=server.serve_forever).start()
        try:
            url = f"http://127.0.0.1:{port}"
            print(f"node {node.node_id} (PID {os.getpid()}) is listening on {url}", flush=True)
            raise await node.failure()
        finally:
            await asyncio.to_thread(server.shutdown)


async def run_node(name: str) -> None:
    """Start or restart a node, and run it until Ctrl-C or SIGTERM."""
    seats = Seats()
    node = open_node(
        f"seats-data/{name}", MEMBERS[name], seats, cluster_id="seats", voters=MEMBERS.values()
    )
    await node.start()
    try:
        serving = asyncio.create_task(serve_api(node, seats))
        for number in (signal.SIGINT, signal.SIGTERM):
            asyncio.get_running_loop().add_signal_handler(number, serving.cancel)
        with suppress(asyncio.CancelledError):
            await serving
        # Transfer leadership, so that the other nodes don't have to wait for an election.
        await node.retire(timeout_seconds=2)
    finally:
        await node.stop()


def main() -> None:
    """Run the node named on the command line."""
    parser = argparse.ArgumentParser(description="Run one node of the seat reservation service.")
    parser.add_argument("name", choices=MEMBERS)
    try:
        asyncio.run(run_node(parser.parse_args().name))
    except (RaftError, OSError, ImportError) as error:
        sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
