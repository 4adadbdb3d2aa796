"""The routes of the history. Errors are problem+json (RFC 9457)."""

from flask import Blueprint, request

from service.api.http.errors import RequestRefused
from service.api.http.types import Answer
from service.api.monitoring.security_log import AS_PROBLEM
from service.errors import BackendError
from service.features.history.errors import Refused
from service.features.history.routes import (
    heads,
    listing,
    past_reads,
    problems,
    settings,
    undoing,
    watch,
)

blueprint = Blueprint("history", __name__)
for _part in (heads, listing, past_reads, undoing, settings, watch):
    blueprint.register_blueprint(_part.blueprint)


@blueprint.before_request
def _ask_for_problems() -> None:
    request.environ[AS_PROBLEM] = True


@blueprint.errorhandler(Refused)
@blueprint.errorhandler(RequestRefused)
@blueprint.errorhandler(BackendError)
def _answer(error: Refused | RequestRefused | BackendError) -> Answer:
    return problems.answer(request.environ, error)
