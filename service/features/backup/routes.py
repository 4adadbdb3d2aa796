"""``/v1/snapshot``: the Flask views of :mod:`service.features.backup.save` and
:mod:`service.features.backup.restore`.
"""

from collections.abc import Mapping
from typing import Any

from service.api.http.routing import Route, Stream
from service.api.http.types import Answer
from service.features.backup.restore import Restoring
from service.features.backup.save import Saving


def routes(saving: Saving, restoring: Restoring) -> list[Route]:
    """The routes of this module."""

    def snapshot(environ: Mapping[str, Any]) -> Answer | Stream:
        return (
            saving.save(environ)
            if environ["REQUEST_METHOD"] == "GET"
            else restoring.restore(environ)
        )

    return [Route("/v1/snapshot", ("OPTIONS", "GET", "PUT"), snapshot)]
