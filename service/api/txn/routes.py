"""The Flask route for ``/v1/txn``. It delegates to
:class:`~service.api.txn.endpoints.Transactions`.
"""

from flask import Blueprint, request
from flask.typing import ResponseReturnValue

from service.api.acl.guard import permission, view_checks
from service.api.http.responses import for_flask
from service.api.services import services

blueprint = Blueprint("txn", __name__)


@blueprint.put("/v1/txn")
@permission(view_checks("Each operation needs the permission for its key."))
def transaction() -> ResponseReturnValue:
    """Carry out a transaction."""
    return for_flask(request.environ, services().txn.put(request.environ))
