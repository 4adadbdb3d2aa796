"""Features can extend ``/v1/kv``, and the fast paths never bypass their handlers."""

from typing import Any

from msgspec import structs

from service.api.keys.conditions import write_response
from service.api.services import services
from tests.support.worker.serving import KvorumServer, exchange

PUT = b"PUT /v1/kv/a?%b HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nv"


def test_kv_request_with_a_registered_parameter_goes_to_its_extension_handler(worker: Any) -> None:
    """Other methods, and requests that the extension declines, use the default handler."""
    kv = services(worker.app).kv

    def put(key: bytes, params: Any, environ: Any) -> Any:
        if params.query["mark"] == ["no"]:
            return None
        result, headers = kv.put_one(
            key, params, environ, lambda put: structs.replace(put, flags=7)
        )
        return write_response(result, params, [*headers, ("X-Marked", "yes")])

    kv.add_handler("PUT", "mark", put)
    for app in (worker.fast, worker.app.wsgi_app):
        for query, flags in ((b"mark", 7), (b"mark=no", 0), (b"m%61rk", 7), (b"pretty", 0)):
            assert (b"X-Marked: yes" in exchange(KvorumServer(app), [PUT % query])) == bool(flags)
            assert worker.reader.get(b"a").row.flags == flags
        assert worker.call("GET", "/v1/kv/a?mark&raw", app=app).body == b"v"
