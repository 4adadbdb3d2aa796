"""Keeps an index with its cluster, because another cluster uses the same numbers for other changes.

A request with ``X-Kvorum-Cluster: *`` gets the cluster's id in the same header of the response. A
request that names an id is refused by any other cluster.
"""

from service.api.http.errors import RequestRefused
from service.domain.quoting import quote_start

HEADER = "X-Kvorum-Cluster"
VARIABLE = "HTTP_X_KVORUM_CLUSTER"
ANY = "*"


def check(named: str, own: str) -> None:
    """Refuse a request that names another cluster. An empty id is unknown, and passes."""
    if own and named not in {"", ANY, own}:
        problem = f"the cluster {quote_start(named)} was replaced, so its indexes mean nothing here"
        raise RequestRefused(410, f"{problem}; read the data again, or reload the page")
