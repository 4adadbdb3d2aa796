"""Recognizes the requests of web browsers, for the nodes and the sidecar."""

from collections.abc import Mapping
from typing import Any

FOREIGN_SITE = {"ORIGIN": "null", "REFERER": "null", "SEC-FETCH-SITE": "cross-site"}
"""The headers that name a page's site, each with a value that stands for a foreign site. If such a
header has different values in one request, this value replaces them. So a trusted value can't hide
a foreign one.
"""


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
        # The values of a repeated header are joined by commas.
        or ",Mozilla/" in "," + environ.get("HTTP_USER_AGENT", "")
    )
