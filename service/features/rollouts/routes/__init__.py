"""The routes of the rollouts. Errors are problem+json (RFC 9457)."""

from flask import Blueprint

from service.features.history.routes import problems
from service.features.rollouts.routes import receipts, starting, steering

blueprint = Blueprint("rollouts", __name__)
problems.use_in(blueprint)
for _part in (starting, steering, receipts):
    blueprint.register_blueprint(_part.blueprint)
