"""``/v1/event``: the Flask views of :mod:`service.features.events.endpoints`."""

from service.api.http.routing import READ_ONLY, WRITE_ONLY, Route
from service.features.events.endpoints import FIRE, Events


def routes(events: Events) -> list[Route]:
    """The routes of this module."""
    return [
        Route(FIRE, WRITE_ONLY, events.fire),
        Route(FIRE + "<path:name>", WRITE_ONLY, events.fire),
        Route("/v1/event/list", READ_ONLY, events.list),
    ]
