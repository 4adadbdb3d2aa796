"""Takes over ``GET /v1/kv/KEY?cached`` on nodes that have the setting ``redis_url``."""

from flask import Blueprint
from flask.blueprints import BlueprintSetupState

from service.api.services import services

blueprint = Blueprint("redis_cache", __name__)


@blueprint.record_once
def _set_up(setup: BlueprintSetupState) -> None:
    shared = services(setup.app)
    if shared.settings.redis_url:
        from service.features.redis_cache.reads import Cache  # noqa: PLC0415 - slow to import, and only nodes with Redis need it

        shared.kv.add_handler("GET", "cached", Cache(shared).get)
