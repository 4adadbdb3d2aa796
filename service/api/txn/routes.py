"""The Flask view for ``/v1/txn``."""

from flask import Blueprint, request

from service.api.acl.guard import checked_in_view, permission
from service.api.http.types import LongResponse
from service.api.openapi.operations import documented
from service.api.services import services
from service.api.txn import openapi

blueprint = Blueprint("txn", __name__)


@blueprint.put("/v1/txn")
@permission(checked_in_view("Each operation requires permission on its key."))
@documented(openapi.RUN_TRANSACTION)
def transaction() -> LongResponse:
    """Run several key operations atomically.

    The fast path bypasses this view, so add new checks to ``Transactions.put``.
    """
    return services().txn.put(request.environ)
