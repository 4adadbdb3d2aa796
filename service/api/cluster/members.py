"""``/v1/cluster/status`` reports the status of the cluster, for ``kvorum status`` and dashboards.
``/v1/cluster/members`` lists and changes the members. Consul does not have these paths.

Any node accepts these requests, and the leader carries out the changes. The response to a change is
sent after the change was committed. Errors are problem+json (RFC 9457).
"""

from typing import Any

import msgspec

from kvorum.errors import UNKNOWN
from service.api.access import Access, read_body
from service.api.acl.resolver import FORBIDDEN
from service.api.cluster.diagnosis import margin_of, outages
from service.api.cluster.node import Node
from service.api.http.errors import OUTCOME, READ_METHODS, RequestRefused
from service.api.http.params import parse
from service.api.http.responses import json, json_answer, pretty
from service.api.http.routing import READ_ONLY, Route
from service.api.http.types import Answer, Environ
from service.errors import BackendError, LevelTooLow
from service.ipc import membership

MEMBERS = "/v1/cluster/members"
PROBLEM = ("Content-Type", "application/problem+json")
BODY_BYTES_MAX = 16 * 1024


def routes(node: Node, access: Access) -> list[Route]:
    """The routes of this module."""

    def status(environ: Environ) -> Answer:
        params = parse(environ["QUERY_STRING"])
        return json_answer(json(_status(node)), indent=params.pretty)

    def members(environ: Environ) -> Answer:
        if environ["REQUEST_METHOD"] == "GET":
            return _ask(
                node, environ, membership.Members("stale" in parse(environ["QUERY_STRING"]).query)
            )
        # A new member can read all data, including the secrets of all tokens.
        access.permissions.require_management(environ)
        try:
            wanted = membership.decode_addition(read_body(environ, BODY_BYTES_MAX))
        except ValueError as error:
            return problem_answer(
                environ,
                *membership.problem(membership.MALFORMED, f"the body can't be used: {error}"),
            )
        except RequestRefused as refused:
            if refused.status == FORBIDDEN:
                raise
            return problem_answer(environ, *membership.problem(membership.MALFORMED, refused.text))
        return _ask(node, environ, wanted)

    def member(environ: Environ) -> Answer:
        return _ask(node, environ, membership.Remove(_name(environ)))

    def promote(environ: Environ) -> Answer:
        return _ask(node, environ, membership.Promote(_name(environ)))

    def demote(environ: Environ) -> Answer:
        return _ask(node, environ, membership.Demote(_name(environ)))

    return [
        Route("/v1/cluster/status", READ_ONLY, status),
        Route(MEMBERS, (*READ_ONLY, "POST"), members),
        Route(f"{MEMBERS}/<member>", ("OPTIONS", "DELETE"), member),
        Route(f"{MEMBERS}/<member>/promote", ("OPTIONS", "POST"), promote),
        Route(f"{MEMBERS}/<member>/demote", ("OPTIONS", "POST"), demote),
    ]


def _name(environ: Environ) -> str:
    """The name or id of the member in the path."""
    name: str = environ["PATH_INFO"].removeprefix(MEMBERS + "/").partition("/")[0]
    return name


def _ask(node: Node, environ: Environ, operation: membership.Operation) -> Answer:
    """Send a membership operation to the agent, and return the agent's response."""
    try:
        status, body = node.backend.members(membership.encode(operation))
    except BackendError as error:
        return problem_answer(
            environ, *failed(error, reads=environ["REQUEST_METHOD"] in READ_METHODS)
        )
    if status != 200:
        return problem_answer(environ, status, msgspec.json.decode(body))
    return json_answer(body, indent=parse(environ["QUERY_STRING"]).pretty)


def failed(error: BackendError, *, reads: bool = False) -> membership.Reply:
    """Create the error (RFC 9457) for a request that the agent did not carry out.

    :param reads: True if the request changes nothing. The error then contains no outcome.
    """
    kind = (
        membership.OUTCOME_UNKNOWN
        if error.outcome == UNKNOWN and not reads
        else membership.NO_LEADER
    )
    if isinstance(error, LevelTooLow):
        kind = membership.LEVEL_TOO_LOW
    return membership.problem(kind, str(error), error.outcome)


def problem_answer(environ: Environ, status: int, problem: dict[str, Any]) -> Answer:
    """Create a response from an error (RFC 9457). The response to a write has the outcome in a
    header.
    """
    body = json(problem)
    outcome = (
        []
        if environ["REQUEST_METHOD"] in READ_METHODS
        else [(OUTCOME, str(problem.get("outcome", UNKNOWN)))]
    )
    return (
        status,
        [PROBLEM, *outcome],
        pretty(body) if parse(environ["QUERY_STRING"]).pretty else body,
    )


def _status(node: Node) -> dict[str, Any]:
    report = node.report()
    leader = report.leader
    return {
        "node": {
            "name": report.name,
            "id": report.id,
            "cluster_id": report.cluster_id,
            "version": report.version,
            "feature_level": report.level,
            "feature_level_known": report.level_known,
            "feature_level_held_by": report.level_held_by,
            "role": report.role,
            "term": report.term,
            "lease": report.lease,
            "vote": report.vote,
            "leader": leader.id if leader else "",
            "leader_name": leader.name if leader else "",
            "first_index": report.first_index,
            "last_index": report.last_index,
            "commit_index": report.commit,
            "applied_index": report.applied,
            "data_index": report.data_index,
            "snapshot_index": report.snapshot_index,
            "generation": report.generation,
            "uptime_seconds": report.uptime_seconds,
            "waits_for": report.waits_for,
        },
        "warnings": report.warnings,
        "problems": outages(report.unreachable, margin_of(report), node.settings.start_command),
        "peers": [
            {
                "id": peer.id,
                "name": peer.name,
                "address": peer.address,
                "voter": peer.voter,
                "match_index": peer.match_index,
                "next_index": peer.next_index,
                "state": peer.state,
                "inflight": peer.inflight,
                "last_contact_ms": peer.last_contact_ms,
            }
            for peer in report.peers
        ],
    }
