"""The OpenAPI description of ``/v1/session``."""

from typing import Annotated, TypedDict

from service.api.openapi import common
from service.api.openapi.annotations import one_of
from service.api.openapi.operations import JSON, Operation, Response, path

_Behavior = Annotated[str, one_of("release", "delete")]


class ServiceCheck(TypedDict, total=False):
    """A reference to a Consul health check. kvorum only accepts the ID `serfHealth`."""

    ID: str
    Namespace: str


class NewSession(TypedDict, total=False):
    """The options for a new session.

    :param Name: a label that helps you recognize the session.
    :param Node: the name of a cluster member. Defaults to the node that receives the request.
    :param TTL: a duration from `10s` to `24h`. The session expires if you don't renew it for twice
        this long. By default, it never expires.
    :param LockDelay: how long the session's keys can't be locked after it ends. Defaults to `15s`.
    :param Behavior: what happens to locked keys when the session ends. Defaults to `release`.
    :param NodeChecks: health checks. The only one is `serfHealth`, which never fails.
    :param Checks: an older name for NodeChecks.
    """

    Name: str
    Node: str
    TTL: str
    LockDelay: str | int
    Behavior: _Behavior
    NodeChecks: list[str] | None
    Checks: list[str] | None
    ServiceChecks: list[ServiceCheck] | None


class CreatedSession(TypedDict):
    """The ID of a new session."""

    ID: str


class Session(TypedDict):
    """A session, which can hold locks on keys.

    :param LockDelay: the lock delay in nanoseconds.
    :param TTL: the TTL as it was requested, or an empty string if there is none.
    """

    ID: str
    Name: str
    Node: str
    LockDelay: int
    Behavior: _Behavior
    TTL: str
    NodeChecks: list[str] | None
    ServiceChecks: list[ServiceCheck] | None
    CreateIndex: int
    ModifyIndex: int


_ID = path("session_id", "The session's ID.")
_PARAMETERS = (*common.COMMON_PARAMETERS, *common.SCOPE_PARAMETERS)
_READ_PARAMETERS = (*common.BLOCKING_PARAMETERS, *common.CONSISTENCY_PARAMETERS, *_PARAMETERS)
_SESSIONS = Response(
    "The matching sessions, if any.", {JSON: list[Session]}, common.BLOCKING_READ_HEADERS
)

GET_SESSION = Operation(
    id="getSession",
    parameters=[_ID, *_READ_PARAMETERS],
    responses={200: _SESSIONS},
)

LIST_SESSIONS = Operation(
    id="listSessions",
    parameters=_READ_PARAMETERS,
    responses={200: _SESSIONS},
)

LIST_NODE_SESSIONS = Operation(
    id="listNodeSessions",
    parameters=[path("name", "The node's name."), *_READ_PARAMETERS],
    responses={200: _SESSIONS},
)

CREATE_SESSION = Operation(
    id="createSession",
    parameters=[*common.WRITE_PARAMETERS, *_PARAMETERS],
    body={JSON: NewSession},
    responses={
        200: Response("The new session's ID.", {JSON: CreatedSession}, common.WRITE_HEADERS)
    },
)

DESTROY_SESSION = Operation(
    id="destroySession",
    parameters=[_ID, *common.WRITE_PARAMETERS, *_PARAMETERS],
    responses={200: Response("The session no longer exists.", {JSON: bool}, common.WRITE_HEADERS)},
)

RENEW_SESSION = Operation(
    id="renewSession",
    parameters=[_ID, *_PARAMETERS],
    responses={
        200: Response(
            "An array containing the session.", {JSON: list[Session]}, common.WRITE_HEADERS
        ),
        404: Response("The session doesn't exist.", {"text/plain": str}, common.ERROR_HEADERS),
    },
)
