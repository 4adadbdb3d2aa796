"""``/v1/cluster/acl``: shows whether access control is on, and turns it on or off for all nodes.
Errors are problem+json (RFC 9457).
"""

from typing import Literal

import msgspec

from service.api.access import Access, read_body
from service.api.cluster.members import failed, problem_answer
from service.api.http.params import parse
from service.api.http.responses import json, json_answer
from service.api.http.routing import Route
from service.api.http.types import Answer, Environ
from service.domain.commands import SwitchAcl, encode
from service.domain.results import decode
from service.errors import BackendError
from service.ipc import membership
from service.ipc.client import AgentClient

PATH = "/v1/cluster/acl"
BODY_BYTES_MAX = 1024


class Wanted(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of a request."""

    enabled: bool
    default_policy: Literal["allow", "deny"] | None = None


def routes(backend: AgentClient, access: Access) -> list[Route]:
    """The routes of this module."""

    def switch(environ: Environ) -> Answer:
        if environ["REQUEST_METHOD"] == "GET":
            told = {
                "enabled": access.permissions.enabled,
                "default_policy": access.permissions.default_policy,
            }
            return json_answer(json(told), indent=parse(environ["QUERY_STRING"]).pretty)
        access.permissions.require_management(environ)
        try:
            wanted = msgspec.json.decode(read_body(environ, BODY_BYTES_MAX), type=Wanted)
        except (ValueError, RecursionError) as error:
            detail = f'the body can\'t be used; expected {{"enabled": true}}: {error}'
            return problem_answer(environ, *membership.problem(membership.MALFORMED, detail))
        try:
            denies = wanted.default_policy and wanted.default_policy == "deny"
            index = decode(backend.propose(encode(SwitchAcl(wanted.enabled, denies)))).index
        except BackendError as error:
            return problem_answer(environ, *failed(error))
        done: dict[str, object] = {"enabled": wanted.enabled, "index": index}
        return json_answer(json(done), indent=parse(environ["QUERY_STRING"]).pretty)

    return [Route(PATH, ("OPTIONS", "GET", "POST"), switch)]
