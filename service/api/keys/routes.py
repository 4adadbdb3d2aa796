"""``/v1/kv/``: the Flask view of :mod:`service.api.keys.endpoints`."""

from service.api.http.params import parse
from service.api.http.paths import KEY
from service.api.http.routing import Route
from service.api.http.types import Environ, LongAnswer
from service.api.keys.endpoints import METHODS, KeyValue


def routes(kv: KeyValue) -> list[Route]:
    """The routes of this module."""

    def view(environ: Environ) -> LongAnswer:
        key, params = environ[KEY], parse(environ["QUERY_STRING"])
        match environ["REQUEST_METHOD"]:
            case "GET":
                return (
                    kv.get_many(key, params, environ)
                    if params.keys or params.recurse
                    else kv.get_one(key, params, environ)
                )
            case "PUT":
                return kv.put_one(key, params, environ)
            case _:
                return kv.delete(key, params, environ)

    return [Route("/v1/kv/", METHODS, view)]
