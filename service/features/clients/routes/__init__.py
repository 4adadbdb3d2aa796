"""The routes for applications and their reports. Errors are problem+json (RFC 9457)."""

from flask import Blueprint

from service.features.clients.routes import fetchers, listing, reports, settings

blueprint = Blueprint("clients", __name__)
for _part in (settings, reports, listing, fetchers):
    blueprint.register_blueprint(_part.blueprint)
