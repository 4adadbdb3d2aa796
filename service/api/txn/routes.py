"""``/v1/txn``: the Flask view of :mod:`service.api.txn.endpoints`."""

from service.api.http.routing import Route
from service.api.txn.endpoints import METHODS, Transactions


def routes(transactions: Transactions) -> list[Route]:
    """The routes of this module."""
    return [Route("/v1/txn", METHODS, transactions.put)]
