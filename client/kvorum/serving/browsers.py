"""Recognizes the requests of web browsers, for the nodes and the sidecar."""

from collections.abc import Mapping
from typing import Any


def is_browser(environ: Mapping[str, Any]) -> bool:
    """Whether a request with these WSGI variables may come from a browser.

    In some browsers, a page can replace ``User-Agent``, but it can't remove ``Accept-Language``.
    Node.js sends this header too. Unlike a browser, Node.js sends ``Sec-Fetch-Mode`` without
    ``Sec-Fetch-Site``, and a page can set neither.
    """
    return (
        "HTTP_ORIGIN" in environ
        or "HTTP_SEC_FETCH_SITE" in environ
        or ("HTTP_ACCEPT_LANGUAGE" in environ and "HTTP_SEC_FETCH_MODE" not in environ)
        or environ.get("HTTP_USER_AGENT", "").startswith("Mozilla/")
    )
