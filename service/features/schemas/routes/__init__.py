"""The routes of schemas. Errors are problem+json (RFC 9457)."""

from flask import Blueprint

from service.features.history.routes import problems
from service.features.schemas.routes import binding, writes

blueprint = Blueprint("schemas", __name__)
problems.use_in(blueprint)
for _part in (binding, writes):
    blueprint.register_blueprint(_part.blueprint)
