"""``POST /v1/ui/validate``: checks the syntax of a text, and stores nothing."""

import json
import sys
from typing import Any, Literal

import msgspec
from gevent import subprocess
from gevent.lock import BoundedSemaphore
from gevent.threadpool import ThreadPool

from service.api.access import read_body
from service.api.acl.permissions import Permissions
from service.api.acl.resolver import DENIED, FORBIDDEN
from service.api.http.errors import RequestRefused
from service.api.http.params import Params
from service.api.http.problem_json import query_route
from service.api.http.routing import Route
from service.api.http.types import Environ

BODY_BYTES_MAX = 2 * 1024 * 1024
WAITING_MAX = 8
THREAD_CHARACTERS_MAX = {"json": 32 * 1024, "yaml": 2 * 1024, "toml": 8 * 1024}
"""A child process checks a longer text. A thread would hold Python's global interpreter lock for
more than a few milliseconds, and so delay the worker's other requests.
"""
CHILD_SECONDS_MAX = 30


class _Body(msgspec.Struct, forbid_unknown_fields=True):
    format: Literal["json", "yaml", "toml"]
    text: str


def routes(permissions: Permissions) -> list[Route]:
    """The routes of this module."""
    # The checks have their own thread, so reads and transactions never wait in line behind them.
    thread, places = ThreadPool(1), BoundedSemaphore(WAITING_MAX)
    one_child = BoundedSemaphore(1)

    def validate(environ: Environ, _params: Params) -> dict[str, Any]:
        from service.features.ui import syntax  # noqa: PLC0415 - PyYAML would slow down each start

        if not permissions.local(environ).ranges(b""):  # the token has no access to any key
            raise RequestRefused(FORBIDDEN, DENIED)
        body = _read(environ)
        if places.locked():
            text = f"Too many texts wait for a check; the limit is {WAITING_MAX}."
            raise RequestRefused(429, text, (("Retry-After", "1"),))
        with places:
            if len(body.text) <= THREAD_CHARACTERS_MAX[body.format]:
                fields = thread.apply(syntax.check, (body.text, body.format))
            else:
                with one_child:
                    fields = _check_in_child(syntax.__file__, body)
        return syntax.Verdict(*fields)._asdict()

    return [query_route("/v1/ui/validate", validate, ("OPTIONS", "POST"))]


def _check_in_child(program: str, body: _Body) -> Any:
    """Run the module ``syntax`` as a program, and return the fields of its verdict."""
    argv, text = [sys.executable, "-P", program, body.format], body.text.encode()
    try:
        done = subprocess.run(argv, input=text, capture_output=True, timeout=CHILD_SECONDS_MAX)
        return json.loads(done.stdout)
    except (OSError, ValueError, subprocess.TimeoutExpired):
        return None, "the node could not complete the check"


def _read(environ: Environ) -> _Body:
    try:
        return msgspec.json.decode(read_body(environ, BODY_BYTES_MAX), type=_Body)
    except ValueError as error:
        raise RequestRefused(400, f"the body can't be used: {error}") from None
    except RequestRefused as refused:
        if refused.status == 413:  # the usual text names a setting that does not apply here
            raise RequestRefused(413, f"The body is longer than {BODY_BYTES_MAX} bytes.") from None
        raise
