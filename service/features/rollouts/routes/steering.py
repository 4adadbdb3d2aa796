"""The routes that show, withdraw and promote rollouts."""

import re
import time
from collections.abc import Callable
from functools import partial
from sqlite3 import Connection
from typing import TypedDict, TypeVar

import gevent
from flask import Blueprint, request

from service.api.acl.guard import permission, view_checks
from service.api.acl.resolver import denied
from service.api.http.errors import RequestRefused
from service.api.http.params import NO_PARAMS, parse_for_write
from service.api.http.problem_json import bytes_of, limit_of
from service.api.http.responses import JSON, OK, json
from service.api.http.types import Answer
from service.api.openapi.annotations import STALE, Parameter, documented
from service.api.reads.consistency import Freshness
from service.api.services import local_params, request_origin, services
from service.domain.acl.authorizer import Authorizer
from service.domain.acl.rules import READ, WRITE
from service.domain.codec import encode
from service.domain.quoting import quote_start
from service.domain.rollouts import EndRollout, PromoteRollout
from service.errors import BackendError, OutcomeUnknown
from service.features.history.errors import Refused
from service.features.history.routes import common
from service.features.rollouts import plan, rows
from service.features.rollouts.routes import documents
from service.features.rollouts.routes.documents import RolloutDocument
from service.features.rollouts.routes.refusals import Refusal
from service.features.rollouts.rows import TRYING, WITHDRAWN, Rollout

LIMIT_DEFAULT = 20
PROMOTION_SECONDS = 5.0
"""How long a promotion waits for the leader to write the keys."""
_ID = re.compile(r"[0-9]{1,18}")
_MAY_READ = view_checks("Needs the right to read the whole prefix of the rollout.")
_MAY_WRITE = view_checks("Needs the right to read the whole prefix, and to write the keys.")

Found = TypeVar("Found")

blueprint = Blueprint("steering", __name__)


class Rollouts(TypedDict):
    """Rollouts with steps, newest first."""

    Rollouts: list[RolloutDocument]


@blueprint.get("/v1/rollouts")
@permission(view_checks("Shows the rollouts whose whole prefix the token may read."))
@documented(
    Rollouts,
    query=[
        Parameter("prefix", "Only rollouts that can change keys with this prefix."),
        Parameter("limit", f"The maximum number of rollouts; {LIMIT_DEFAULT} by default.", int),
        STALE,
    ],
)
def list_rollouts() -> Answer:
    """List the rollouts that have steps."""
    params = local_params()
    wanted, limit = bytes_of(params, "prefix"), limit_of(params, LIMIT_DEFAULT, 1, rows.ENDED_MAX)

    def query(who: Authorizer, connection: Connection) -> Rollouts:
        found = (
            rows.find(connection, id_)
            for id_, prefix in rows.with_steps(connection)
            if rows.overlap(prefix, wanted) and who.may_on_all(READ, prefix)
        )
        page, _ = common.page(filter(None, found), limit, lambda one: 64 * len(one.chosen))
        return {"Rollouts": list(map(documents.describe, page))}

    return common.show(params, [wanted], query)


@blueprint.get("/v1/rollouts/<text:rollout>")
@permission(_MAY_READ)
@documented(RolloutDocument, query=[Parameter("keys", "If present, include the keys."), STALE])
def show_rollout(rollout: str) -> Answer:
    """Show a rollout.

    :param rollout: its id.
    """
    params, id_ = local_params(), _id(rollout)
    # Later releases of the client have their own User-Agent.
    is_old = "exact-keys" in params.query and request.user_agent.string.startswith(
        "python-requests"
    )

    def query(who: Authorizer, connection: Connection) -> RolloutDocument:
        document = documents.describe(found := _readable(id_, who, connection))
        if "keys" in params.query:
            document["Keys"] = documents.keys_of(connection, found)
        return documents.for_release_1_1(document) if is_old else document

    return common.show(params, (), query)


@blueprint.post("/v1/rollouts/<text:rollout>/withdraw")
@permission(_MAY_WRITE)
@documented(RolloutDocument)
def withdraw_rollout(rollout: str) -> Answer:
    """Withdraw a rollout. If its keys are already written, revert them.

    :param rollout: its id.
    """
    local_params(parse_for_write)
    return _respond_withdrawn([_withdraw(_id(rollout))])


@blueprint.post("/v1/rollouts/withdraw")
@permission(_MAY_WRITE)
@documented(RolloutDocument, query=[common.PREFIX._replace(required=True)])
def withdraw_active_rollouts() -> Answer:
    """Withdraw each active rollout that can change keys with a prefix, and show the newest one. An
    alert can call this route, because it ignores the body.
    """
    prefix = common.folder_of("prefix", bytes_of(local_params(parse_for_write), "prefix"))

    def query(who: Authorizer, connection: Connection) -> list[int]:
        found = [one for one in rows.active(connection) if rows.overlap(one.prefix, prefix)]
        ids = [one.id for one in found if who.may_on_all(READ, one.prefix)]
        if not ids and not who.may_on_all(READ, prefix):
            raise denied(READ, "key_prefix", prefix)
        for id_ in ids:
            _check_writer(id_, who, connection)
        return ids

    if not (ids := _read(query)):
        raise RequestRefused(404, f"no rollout is active below {quote_start(prefix)}")
    return _respond_withdrawn([_withdraw(id_) for id_ in ids])


@blueprint.post("/v1/rollouts/<text:rollout>/promote")
@permission(_MAY_WRITE)
@documented(RolloutDocument)
def promote_rollout(rollout: str) -> Answer:
    """Write the keys of a rollout now. If they are already written, stop watching the instances.

    :param rollout: its id.
    """
    local_params(parse_for_write)
    id_, deadline = _id(rollout), time.monotonic() + PROMOTION_SECONDS
    found = _propose(id_, lambda actor: PromoteRollout(id_, request_origin(actor)))
    while found.state == TRYING and time.monotonic() < deadline:
        gevent.sleep(0.1)
        found = _afterwards(id_)
    if found.state == WITHDRAWN:
        raise _too_late(found)
    return _respond(found)


def _withdraw(id_: int) -> Rollout:
    def command(actor: str) -> EndRollout:
        origin = request_origin(actor)
        who = " ".join(filter(None, (origin.author or "someone", actor and f"(token {actor})")))
        reason = ": ".join(filter(None, (f"{who} asked for it", origin.reason)))
        return EndRollout(id_, withdraws=True, reason=reason, origin=origin)

    return _propose(id_, command)


def _respond_withdrawn(rollouts: list[Rollout]) -> Answer:
    """Show the newest of some rollouts that is withdrawn."""
    if not (withdrawn := [one for one in rollouts if one.state == WITHDRAWN]):
        raise _too_late(rollouts[-1])
    return _respond(withdrawn[-1])


def _propose(id_: int, command: Callable[[str], EndRollout | PromoteRollout]) -> Rollout:
    """Replicate a command unless the rollout has ended, and return the rollout afterwards.

    :param command: gets the accessor of the request's token.
    """
    found, actor = _read(partial(_check_writer, id_))
    if not found.is_active:
        return found
    if isinstance(made := command(actor), PromoteRollout):
        # Without its idempotency key, a repeated promotion would also skip the time for confirming.
        services().access.writes.propose(made, request.environ)
    else:
        services().backend.propose(encode(made))
    return _afterwards(id_)


def _afterwards(id_: int) -> Rollout:
    try:
        find = partial(rows.find, id_=id_)
        found = services().access.reads.in_transaction(find, Freshness(fresh=True))
    except BackendError as error:
        raise OutcomeUnknown(f"the rollout can't be read after the request: {error}") from error
    if found is None:
        raise Refusal(Refused(plan.NO_SUCH_ROLLOUT, oldest=id_))
    return found


def _read(query: Callable[[Authorizer, Connection], Found]) -> Found:
    return common.read(services(), request.environ, NO_PARAMS, query)[0]


def _id(text: str) -> int:
    if not _ID.fullmatch(text):
        raise RequestRefused(404, f"no rollout has the id {quote_start(text)}; an id is a number")
    return int(text)


def _readable(id_: int, who: Authorizer, connection: Connection) -> Rollout:
    """Read a rollout. One that the client may not read looks as if it did not exist."""
    if not who.may_on_any(READ, "key"):
        raise denied(READ, "key")
    found = rows.find(connection, id_)
    if found is None or not who.may_on_all(READ, found.prefix):
        raise Refusal(Refused(plan.NO_SUCH_ROLLOUT, oldest=id_))
    return found


def _check_writer(id_: int, who: Authorizer, connection: Connection) -> tuple[Rollout, str]:
    found = _readable(id_, who, connection)
    if not who.may_on_all(WRITE, found.prefix):
        keys = [found.prefix + one.name for one in rows.candidate(connection, id_) or []]
        if not keys or not all(who.may(WRITE, "key", key) for key in keys):
            raise denied(WRITE, "key_prefix", found.prefix)
    return found, who.accessor


def _too_late(rollout: Rollout) -> Refusal:
    return Refusal(Refused(plan.ROLLOUT_ENDED, oldest=rollout.id), documents.summary(rollout))


def _respond(rollout: Rollout) -> Answer:
    return json(documents.describe(rollout)), OK, [JSON]
