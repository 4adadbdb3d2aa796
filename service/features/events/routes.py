"""The ``/v1/event`` endpoints.

Firing an event appends it to the Raft log. Listing events reads local state, so it works without a
leader.
"""

import uuid
from binascii import b2a_base64
from http import HTTPStatus

import msgspec
from flask import Blueprint, request

from service.api.access import read_body
from service.api.acl.guard import checked_in_view, permission
from service.api.acl.resolver import permission_denied
from service.api.http import params as parameters
from service.api.http.errors import ApiError, Denial
from service.api.http.narrowing import reject_filter
from service.api.http.responses import JSON, json_response, json_string, pretty
from service.api.http.types import Environ, ResponseTuple
from service.api.reads.queries import Query, Result, Source
from service.api.services import local_params, request_origin, request_params, services
from service.domain.acl.authorizer import Authorizer
from service.domain.acl.rules import READ, WRITE
from service.domain.codec import encode
from service.domain.commands import FireEvent
from service.domain.results import decode
from service.features.events import rows
from service.features.events.filters import InvalidFilter, compile_filter
from service.features.events.model import (
    BYTES_MAX,
    NO_EVENTS_INDEX,
    VERSION,
    Event,
    event_index,
    fits_size_limit,
    targets_node,
)
from service.store.reader import Reader

_ERROR_STATUS = 500
_TOO_LONG = (
    '1 error occurred:\n\t* error broadcasting event to segment "": user event exceeds configured'
    " limit of 512 bytes before encoding\n\n"
)
_FILTERS = ("node", "service", "tag")


blueprint = Blueprint("events", __name__)


@blueprint.put("/v1/event/fire/<bytes:name>")
@permission(checked_in_view("Requires event:write on the event name."))
def fire(name: bytes) -> ResponseTuple:
    """Fire an event and return it."""
    if not name:
        raise ApiError(400, "Missing name")
    params = local_params(parameters.parse_for_write)
    environ = request.environ
    body = _read_payload(environ)
    node, service, tag = (params.query.get(filter_, ("",))[0] for filter_ in _FILTERS)
    event = FireEvent(str(uuid.uuid4()), name, body, node, service, tag, request_origin(""))
    _check(event)
    authorizer = _require_event_write(name)
    event = msgspec.structs.replace(event, origin=request_origin(authorizer.accessor))
    _check_filters(event)
    decode(services().backend.propose(encode(event)))
    return json_response(
        _encode_event(Event(0, event.id, name, body, node, service, tag)), indent=params.pretty
    )


@blueprint.get("/v1/event/list")
@permission(checked_in_view("Results are filtered by event:read permission."))
def list_events() -> ResponseTuple:
    """List recent events, oldest first."""
    params = request_params(parameters.parse_local_query)
    reject_filter(params)
    name = params.query.get("name", ("",))[0].encode("utf-8", "surrogateescape")
    token = services().permissions.token(request.environ)
    query = Query(_EVENTS, name, node=services().settings.name, token=token)
    result = services().access.read(query, params)
    body = b"[%b]" % b",".join(map(_encode_event, result.found))
    headers = [JSON, ("X-Consul-Index", str(result.index))]
    return pretty(body) if params.pretty else body, 200, headers


def _read_events(query: Query, state: Reader, authorizer: Authorizer) -> Result:
    events, applied = state.tables(rows.read_all)
    visible = [
        event
        for event in events
        if (not query.key or event.name == query.key)
        and targets_node(event, query.node)
        and authorizer.allows(READ, "event", event.name)
    ]
    return Result(
        event_index(visible[-1].id) if visible else NO_EVENTS_INDEX, applied, found=visible
    )


_EVENTS = Source(_read_events, rows.TABLE, ordered=False)


def _require_event_write(name: bytes) -> Authorizer:
    try:
        return services().permissions.require(request.environ, WRITE, "event", name)
    except ApiError as error:
        # Consul returns 403 for insufficient permissions and 500 for all other ACL errors.
        if error.denial is Denial.INSUFFICIENT_PERMISSION:
            raise permission_denied() from None
        raise ApiError(_ERROR_STATUS, error.text) from None


def _read_payload(environ: Environ) -> bytes:
    try:
        return read_body(environ, BYTES_MAX)
    except ApiError as error:
        raise (
            ApiError(_ERROR_STATUS, _TOO_LONG)
            if error.status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE
            else error
        ) from None


def _check(event: FireEvent) -> None:
    if event.tag_filter and not event.service_filter:
        raise ApiError(_ERROR_STATUS, "Cannot provide tag filter without service filter")
    # Check the size before compiling: a long filter can cost RE2 seconds and hundreds of MB.
    if not fits_size_limit(event):
        raise ApiError(_ERROR_STATUS, _TOO_LONG)


def _check_filters(event: FireEvent) -> None:
    """Reject the event if any of its filters is an invalid regular expression."""
    for name, pattern in zip(
        _FILTERS, (event.node_filter, event.service_filter, event.tag_filter), strict=True
    ):
        try:
            compile_filter(pattern)
        except InvalidFilter as error:
            raise ApiError(
                _ERROR_STATUS, f"Invalid {name} filter: error parsing regexp: {error}"
            ) from None


def _encode_event(event: Event) -> bytes:
    node, service, tag = (
        json_string(pattern.encode("utf-8", "surrogateescape")) for pattern in event[4:]
    )
    payload = b'"%b"' % b2a_base64(event.payload, newline=False) if event.payload else b"null"
    template = (
        b'{"ID":"%b","Name":%b,"Payload":%b,"NodeFilter":%b,"ServiceFilter":%b,'
        b'"TagFilter":%b,"Version":%d,"LTime":%d}'
    )
    return template % (
        event.id.encode(),
        json_string(event.name),
        payload,
        node,
        service,
        tag,
        VERSION,
        event.ltime,
    )
