"""``/v1/snapshot``: saves and restores archives. An archive contains the secrets of all tokens."""

from flask import Blueprint, request

from service.api.acl.guard import MANAGEMENT, permission
from service.api.http.params import parse_for_write
from service.api.http.types import Answer, Stream
from service.api.services import local_params, request_origin, services
from service.features.backup.restore import restore_archive
from service.features.backup.save import save_archive

blueprint = Blueprint("backup", __name__)


@blueprint.get("/v1/snapshot")
@permission(MANAGEMENT)
def save() -> Stream:
    """Send the state as an archive."""
    return save_archive(services(), local_params(), request.environ)


@blueprint.put("/v1/snapshot")
@permission(MANAGEMENT)
def restore() -> Answer:
    """Replace the state with an archive."""
    local_params(parse_for_write)
    origin = request_origin(services().permissions.local(request.environ).accessor)
    return restore_archive(services().backend, services().settings, request.environ, origin)
