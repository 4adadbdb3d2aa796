"""Protects the node from web pages of other sites.

A browser can send requests to any address that its user can reach, on behalf of any web page. So a
page on the internet could change the keys of a node in a private network. The browser names the
page's site in the header ``Origin``. The node refuses a request if this site is neither the node
itself nor listed in the setting ``api_origins``.

Some requests have no such header in older browsers. But such a browser can't send JSON to another
site. So kvorum's own routes accept a body only as ``application/json``. Consul's routes accept the
same requests as in Consul.
"""

from collections.abc import Mapping
from typing import Any
from urllib.parse import urlsplit

from service.api.errors import RequestRefused
from service.api.http import Answer
from service.api.routes.cluster import problem_answer
from service.ipc import membership

_OWN = ("/v1/cluster/", "/v1/ui/")
_JSON = "application/json"


def check_origin(environ: Mapping[str, Any], allowed: str) -> Answer | None:
    """Refuse a request that can come from a foreign web page.

    :param allowed: the setting ``api_origins``.
    :returns: the response; None if the request is allowed.
    """
    origin = environ.get("HTTP_ORIGIN")
    if origin is not None and not _is_known(origin, environ, allowed):
        return RequestRefused(
            403,
            f"The web site {origin[:200]} may not use this node. To allow this, add the site to the"
            " setting api_origins.",
        ).answer(environ["REQUEST_METHOD"])
    return None


def check_content_type(environ: Mapping[str, Any]) -> Answer | None:
    """Refuse a POST to kvorum's own routes if its body is not JSON.

    :param environ: the request, with the decoded path that the router uses.
    :returns: the response; None if the request is allowed.
    """
    if environ["REQUEST_METHOD"] != "POST" or not environ["PATH_INFO"].startswith(_OWN):
        return None
    given = environ.get("CONTENT_TYPE", "")
    has_body = environ.get("CONTENT_LENGTH", "0") != "0" or "HTTP_TRANSFER_ENCODING" in environ
    if not (given or has_body) or given.partition(";")[0].strip().lower() == _JSON:
        return None
    detail = f"expected the Content-Type {_JSON}, but it is {given[:200] or 'missing'}"
    return problem_answer(environ, *membership.problem(membership.WRONG_TYPE, detail))


def _is_known(origin: str, environ: Mapping[str, Any], allowed: str) -> bool:
    # A reverse proxy can change the header Host. A page can't set Sec-Fetch-Site; the browser does.
    if environ.get("HTTP_SEC_FETCH_SITE") == "same-origin":
        return True
    if origin.lower() in allowed.lower().split(","):
        return True
    try:
        site = urlsplit(origin).netloc
    except ValueError:
        return False
    return bool(site) and site.lower() == environ.get("HTTP_HOST", "").lower()
