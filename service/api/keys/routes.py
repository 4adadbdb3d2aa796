"""The Flask route for ``/v1/kv/``. It delegates to
:class:`~service.api.keys.endpoints.KeyValue`.
"""

from flask import Blueprint, request
from flask.typing import ResponseReturnValue

from service.api.acl.guard import permission, view_checks
from service.api.http.responses import for_flask
from service.api.services import request_params, services

blueprint = Blueprint("keys", __name__)


@blueprint.route("/v1/kv/<bytes:key>", methods=["GET", "PUT", "DELETE"])
@permission(view_checks("Needs key:read or key:write. A listing shows only readable keys."))
def key_value(key: bytes) -> ResponseReturnValue:
    """Read, list, set or delete keys."""
    response = services().kv.handle(request.method, key, request_params(), request.environ)
    return for_flask(request.environ, response)
