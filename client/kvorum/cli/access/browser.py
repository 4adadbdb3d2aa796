"""Browser-based OIDC sign-in using a loopback redirect (RFC 8252)."""

import os
import sys
import threading
import webbrowser
from contextlib import suppress
from http.server import BaseHTTPRequestHandler
from queue import Empty, Queue
from socketserver import ThreadingTCPServer
from urllib.parse import parse_qsl

from kvorum.cli.console import print_message, printable
from kvorum.cli.streams import BlockingReader
from kvorum.errors import KvorumError

WAIT_SECONDS = 600
_STATE_MISMATCH = "This URL doesn't match the sign-in in progress."


class CallbackServer(ThreadingTCPServer):
    """A loopback server that receives the identity provider's redirect.

    If the browser is on another machine, the user can paste the redirect URL on stdin instead.

    :raises KvorumError: if the port is in use.
    """

    allow_reuse_address = daemon_threads = True

    def __init__(self, port: int) -> None:
        self.redirect_uri = f"http://localhost:{port}/oidc/callback"
        self.results: Queue[dict[str, str]] = Queue()
        self._state = ""
        try:
            super().__init__(("127.0.0.1", port), _Handler)
        except OSError as error:
            raise KvorumError(f"--port {port} can't be used: {error.strerror}") from error

    def fetch_code(self, url: str, state: str, *, open_browser: bool) -> str:
        """Send the user to ``url`` to sign in, and return the authorization code.

        :param state: the expected OAuth state. Other redirects are ignored to prevent code
            injection.
        :param open_browser: whether to launch a browser as well as printing ``url``.
        :raises KvorumError: if the provider returns an error or :data:`WAIT_SECONDS` elapses.
        """
        self._state = state
        print_message(f"Open this URL to sign in:\n\n  {printable(url)}\n")
        print_message(
            "If your browser is on another machine, it will redirect to a page that doesn't load."
        )
        print_message("Copy that page's URL and paste it here.")
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()
        threading.Thread(target=self._read_pasted, daemon=True).start()
        if open_browser and _has_browser() and url.startswith(("https://", "http://")):
            threading.Thread(target=webbrowser.open, args=(url,), daemon=True).start()
        try:
            result = self.results.get(timeout=WAIT_SECONDS)
        except Empty:
            raise KvorumError(f"sign-in timed out after {WAIT_SECONDS} seconds") from None
        finally:
            self.shutdown()
        if "code" not in result:
            reason = result.get("error_description") or result["error"]
            raise KvorumError(f"the identity provider rejected the sign-in: {printable(reason)}")
        return result["code"]

    def parse_redirect(self, url: str) -> dict[str, str] | None:
        """Return a redirect's query parameters, or None if it isn't for this sign-in."""
        query = dict(parse_qsl(url.strip().partition("?")[2].partition("#")[0]))
        is_callback = "code" in query or "error" in query
        return query if is_callback and query.get("state") == self._state else None

    def _read_pasted(self) -> None:
        # Bypass sys.stdin, because Python aborts at exit if a thread holds its buffer lock.
        with suppress(OSError), open(0, "rb", buffering=0, closefd=False) as stdin:
            for line in BlockingReader(stdin):
                if result := self.parse_redirect(line.decode(errors="replace")):
                    self.results.put(result)
                    return
                if line.strip():
                    print_message(
                        f"{_STATE_MISMATCH} Paste the URL that starts with {self.redirect_uri}"
                    )


class _Handler(BaseHTTPRequestHandler):
    server: CallbackServer

    def do_GET(self) -> None:
        result = self.server.parse_redirect(self.path)
        text = "You can close this page and return to your terminal." if result else _STATE_MISMATCH
        with suppress(OSError):
            self.send_response(200 if result else 400)
            self.send_header("Content-Type", "text/plain")
            self.send_header("Content-Length", str(len(text)))
            self.end_headers()
            self.wfile.write(text.encode())
        if result:
            self.server.results.put(result)

    def log_message(self, *_arguments: object) -> None:
        """Suppress access logging, since the URL contains the authorization code."""


def _has_browser() -> bool:
    """Return whether a graphical browser is likely to be available.

    Without a display, Python would launch a text browser that takes over the terminal.
    """
    if any(map(os.environ.get, ("BROWSER", "DISPLAY", "WAYLAND_DISPLAY"))):
        return True
    return sys.platform in {"darwin", "win32"} and "SSH_CONNECTION" not in os.environ
