"""Consul's API on loopback: answers reads of the prefixes, and forwards other requests."""

import json
import re
import socket
from base64 import b64encode
from contextlib import suppress
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from urllib.parse import parse_qsl, unquote

import requests

from kvorum.addresses import Address
from kvorum.answers import OUTCOME_HEADER
from kvorum.cli.sidecar.served_keys import ServedKeys
from kvorum.errors import ClientError, KvorumError, Unreachable
from kvorum.formats.values import flags_of
from kvorum.serving.browsers import is_browser
from kvorum.transport.connection import Connection, Request

WAIT_SECONDS = 300
WAIT_SECONDS_MAX = 600
BODY_BYTES_MAX = 8 * 1024 * 1024
_KV = "/v1/kv/"
_UNITS = {"ns": 1e-9, "us": 1e-6, "µs": 1e-6, "ms": 1e-3, "s": 1, "m": 60, "h": 3600}
_DURATION = re.compile(rf"([0-9]+(?:\.[0-9]+)?)({'|'.join(_UNITS)})")
_NOT_FORWARDED = re.compile(r"(?i)host|connection|keep-alive|expect|content-length|.*-encoding")


class ConsulApi(ThreadingTCPServer):
    """An HTTP server with a thread for each connection.

    :param node: gets the forwarded requests, but never with its own token.
    :raises KvorumError: when the address is in use.
    """

    allow_reuse_address = daemon_threads = True
    request_queue_size = socket.SOMAXCONN

    def __init__(self, address: Address, keys: ServedKeys, node: Connection) -> None:
        self.address_family = socket.AF_INET6 if ":" in address.host else socket.AF_INET
        self.keys = keys
        self.node = node.separate()
        self.node.token = ""
        try:
            super().__init__(address, _Handler)
        except OSError as error:
            raise KvorumError(f"--listen {address} can't be used: {error.strerror}") from error

    def forward(self, request: Request) -> requests.Response:
        """Return the response of the first node that can be reached, whatever its status is."""
        *others, last = self.node.urls
        for url in others:
            with suppress(Unreachable):
                return self.node.attempt(url, request)
        return self.node.attempt(last, request)


class _Handler(BaseHTTPRequestHandler):
    server: ConsulApi
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self) -> None:
        with suppress(OSError):  # the client or the node has closed its connection
            super().handle()

    def log_message(self, *_arguments: object) -> None:
        """Log nothing, because a URL can contain a token."""

    def do_GET(self) -> None:
        try:
            self._route()
        except (ValueError, RecursionError) as error:
            self._respond(400, f"invalid request: {error}".encode(), {"Connection": "close"})
        except ClientError as error:
            headers = {"Connection": "close", OUTCOME_HEADER: error.outcome}
            self._respond(error.status or 502, str(error).encode(), headers)

    do_PUT = do_POST = do_DELETE = do_GET  # noqa: N815 - the names that http.server calls

    def _route(self) -> None:
        headers = self.headers.items()
        if is_browser({f"HTTP_{name.upper().replace('-', '_')}": value for name, value in headers}):
            raise ClientError("the sidecar refuses requests of browsers", status=403)
        if not self.path.startswith("/v1/"):
            raise ClientError("the sidecar serves only paths below /v1/", status=404)
        length = int(self.headers.get("Content-Length", 0))
        if "Transfer-Encoding" in self.headers or not 0 <= length <= BODY_BYTES_MAX:
            raise ValueError(f"a body needs a Content-Length of at most {BODY_BYTES_MAX:,}")
        body = self.rfile.read(length)
        prefixes = self.server.keys.prefixes
        path, _, text = self.path.partition("?")
        path = unquote(path)
        query = dict(parse_qsl(text, keep_blank_values=True))
        key = path.removeprefix(_KV)
        is_tree = "recurse" in query or "keys" in query
        if path.startswith(_KV) and self.command == "GET":
            # Traefik lists its folder without the slash.
            if (f"{key}/" if is_tree else key).startswith(prefixes):
                return self._read(key, query, is_tree=is_tree)
            if is_tree and any(prefix.startswith(key) for prefix in prefixes):
                return self._read_parent(int(query.get("index") or 0))
        elif path.startswith(_KV):
            self._check_write(key, is_tree=is_tree)
        elif path == "/v1/txn":
            json.loads(body, object_hook=self._check_operation)
        return self._forward(self._request(self.path, body))

    def _read(self, key: str, query: dict[str, str], *, is_tree: bool) -> None:
        keys = self.server.keys
        asked = (key if key.startswith(keys.prefixes) else f"{key}/") + ("*" if is_tree else "")
        keys.wait(asked, int(query.get("index") or 0), _wait_seconds(query.get("wait", "")))
        with suppress(BlockingIOError):
            if "index" in query and not self.request.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT):
                return  # a client that has gone fetches nothing
        index, found = keys.fetch(
            lambda name: name.startswith(key) if is_tree else name == key,
            only_names="keys" in query,
        )
        headers = {
            "Content-Type": "application/json",
            "X-Consul-Index": str(index),
            "X-Consul-KnownLeader": "true",
            "X-Consul-LastContact": "0",
        }
        if not found:
            self._respond(404, b"", headers)
        elif "keys" in query:
            names = [name.removeprefix(key) for name, _, _ in found]
            if separator := query.get("separator"):
                names = sorted({"".join(name.partition(separator)[:2]) for name in names})
            self._respond(200, json.dumps([key + name for name in names]).encode(), headers)
        elif "raw" in query and not is_tree:
            self._respond(200, found[0][1], headers | {"Content-Type": "text/plain"})
        else:
            self._respond(200, json.dumps([_entry(*entry) for entry in found]).encode(), headers)

    def _read_parent(self, index: int) -> None:
        """Forward a listing of a folder above a prefix. A change of the served keys also wakes it,
        because the program may read them next.

        :param index: of a blocking query, or 0. It is the cluster's index plus the sidecar's.
        """
        keys = self.server.keys
        own_index = keys.index
        path, _, query = self.path.partition("?")
        path += "?" + "&".join(part for part in query.split("&") if not part.startswith("index="))
        blocking = self._request(f"{path}&index={index - own_index}")

        def wait_for_cluster() -> None:
            with suppress(ClientError):  # the second request reports a lasting error
                self.server.forward(blocking).close()

        if index > own_index:
            keys.wait_during(wait_for_cluster, own_index)
        self._forward(self._request(path), added_index=keys.index)

    def _check_operation(self, fields: dict[str, object]) -> None:
        """Refuse an object of a transaction if it writes a served key, or checks its index."""
        texts = {name.lower(): str(value) for name, value in fields.items()}
        if not (verb := texts.get("verb", "get")).startswith("get"):
            self._check_write(texts.get("key", ""), is_tree=verb == "delete-tree")

    def _check_write(self, key: str, *, is_tree: bool) -> None:
        """Refuse a write of served keys, because the sidecar's index is no valid ``cas``."""
        for prefix in self.server.keys.prefixes:
            if key.startswith(prefix) or (is_tree and prefix.startswith(key)):
                raise ClientError(f"the sidecar only reads {prefix!r}; write at a node", status=403)

    def _request(self, path: str, body: bytes = b"") -> Request:
        headers = {
            name: x for name, x in self.headers.items() if not _NOT_FORWARDED.fullmatch(name)
        }
        request = Request(self.command, path, body=body, headers=headers, stream=True)
        return request._replace(answer_seconds=1.1 * WAIT_SECONDS_MAX)  # nodes add a jitter

    def _forward(self, request: Request, added_index: int = 0) -> None:
        with self.server.forward(request) as response:
            if index := response.headers.get("X-Consul-Index"):
                response.headers["X-Consul-Index"] = str(int(index) + added_index)
            self.send_response_only(response.status_code)
            for name, value in response.headers.items():
                if not _NOT_FORWARDED.fullmatch(name):
                    self.send_header(name, value)
            self.send_header("Transfer-Encoding", "chunked")
            self.send_header("Connection", "close")
            self.end_headers()
            for chunk in filter(None, response.iter_content(64 * 1024)):
                self.wfile.write(b"%x\r\n%b\r\n" % (len(chunk), chunk))
            self.wfile.write(b"0\r\n\r\n")

    def _respond(self, status: int, body: bytes, headers: dict[str, str]) -> None:
        self.send_response_only(status)
        for name, value in (headers | {"Content-Length": str(len(body))}).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)


def _wait_seconds(text: str) -> float:
    if _DURATION.sub("", text) not in {"", "0"}:
        raise ValueError(f"wait is {text!r}; expected a duration such as 30s or 5m")
    seconds = sum(float(number) * _UNITS[unit] for number, unit in _DURATION.findall(text))
    return min(seconds or WAIT_SECONDS, WAIT_SECONDS_MAX)


def _entry(key: str, value: bytes, index: int) -> dict[str, object]:
    content = {"Key": key, "Flags": flags_of(value), "Value": b64encode(value).decode() or None}
    return {"LockIndex": 0, **content, "CreateIndex": index, "ModifyIndex": index}
