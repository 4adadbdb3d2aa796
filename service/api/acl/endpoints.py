"""``/v1/acl/``: reads and changes tokens, policies and roles. kvorum supports neither auth methods
nor the ACL system that Consul had before version 1.4.
"""

import logging
import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec

from service.api.access import Access, read_body
from service.api.acl import body, documents, links, policies, tokens
from service.api.acl.changes import Changes, Draft
from service.api.acl.permissions import NO_INDEX, secret_of
from service.api.acl.resolver import FORBIDDEN, NOT_FOUND, is_expired
from service.api.http import params as parameters
from service.api.http.errors import RequestRefused
from service.api.http.params import Params
from service.api.http.responses import JSON, OK, json, json_answer, pretty
from service.api.http.types import Answer, Environ
from service.api.reads.consistency import Freshness
from service.api.reads.queries import Kind, Query
from service.domain.acl.records import (
    ANONYMOUS_ID,
    ANONYMOUS_SECRET,
    MANAGEMENT_ID,
    POLICIES,
    ROLES,
    TOKENS,
    Policy,
    Role,
    Token,
    complete_times,
    management_token,
    row_id,
    secret_hash,
)
from service.domain.acl.rules import READ, WRITE
from service.domain.results import AclResult
from service.settings import Settings
from service.store.rows.acl import BOOTSTRAP, Everything, indexes

log = logging.getLogger(__name__)

Document = dict[str, Any]

BODY_BYTES_MAX = 512 * 1024
RESET_FILE = "acl-bootstrap-reset"


class Endpoints:
    """The ACL views of a worker.

    :param access: provides the reads, blocking queries and permissions.
    """

    def __init__(self, changes: Changes, access: Access, settings: Settings) -> None:
        self._changes = changes
        self._access = access
        self._keep = settings.acl_secrets == "shown"
        self._data_dir = settings.data_dir
        self._has_initial = bool(settings.acl_initial_management)

    # -- bootstrap --

    def bootstrap(self, environ: Environ) -> Answer:
        """PUT: create the first management token. This works only once, unless a file on this node
        allows another bootstrap.

        If the settings contain the secret of the first management token, this request is refused,
        because the leader creates that token without a request.
        """
        params = _params(environ)
        secret = str(uuid.uuid4())
        token = management_token(
            str(uuid.uuid4()), secret, "Bootstrap Token (Global Management)", keep=self._keep
        )

        def judge(acl: Everything) -> Draft:
            self._check_bootstrap(acl.indexes)
            return Draft([token], bootstraps=True)

        # This request needs no token, so refuse it before the whole ACL is read.
        self._check_bootstrap(self._access.reads.look(indexes, Freshness(fresh=True)))
        acl, done = self._changes.execute(environ, token.accessor, judge)
        (self._data_dir / RESET_FILE).unlink(missing_ok=True)
        told = documents.token(_now(token, None, done), acl, secret)
        return json_answer(json({"ID": secret} | told), indent=params.pretty)

    def _check_bootstrap(self, changed_at: dict[str, int]) -> None:
        used = changed_at.get(BOOTSTRAP, 0)
        if not used and not self._has_initial:
            return
        wanted = _reset_index(self._data_dir / RESET_FILE)
        if not wanted:
            raise RequestRefused(
                FORBIDDEN,
                f"Permission denied: ACL bootstrap no longer allowed (reset index: {used})",
            )
        if wanted != used:
            raise RequestRefused(
                500, f"Invalid bootstrap reset index (specified {wanted}, reset index: {used})"
            )

    # -- tokens --

    def tokens(self, environ: Environ) -> Answer:
        """GET: list all tokens, or only the tokens with a given policy or role."""

        def view(acl: Everything, params: Params) -> Any:
            policy, role, method = (
                params.query.get(name, ("",))[0] for name in ("policy", "role", "authmethod")
            )
            found = sorted(
                acl.tokens.values(),
                key=lambda one: (one.secret or one.secret_hash.hex(), one.accessor),
            )
            wanted = (
                one
                for one in found
                if (not policy or policy in one.policies)
                and (not role or role in one.roles)
                and not method
            )
            return [documents.listed_token(one, acl) for one in wanted if not is_expired(one)]

        return self._read(environ, TOKENS, view)

    def token(self, environ: Environ, accessor: str) -> Answer:
        """GET, PUT and DELETE: read, change or delete a token."""
        if not accessor:
            raise RequestRefused(400, "Bad request: Missing token ID")
        match environ["REQUEST_METHOD"]:
            case "GET":
                return self._read_token(environ, accessor)
            case "PUT":
                return self._put_token(environ, accessor)
            case _:
                return self._delete_token(environ, accessor)

    def own_token(self, environ: Environ) -> Answer:
        """GET: return the token that the request was sent with."""
        params = _read_params(environ)
        secret = secret_of(environ)
        hashed = secret_hash(secret or ANONYMOUS_SECRET)
        result = self._access.read(Query(Kind.OWN_TOKEN, hashed), params)
        found = next((one for one in result.found.tokens.values() if not is_expired(one)), None)
        headers = self._access.headers(result, params)
        if found is None or not secret:
            raise RequestRefused(FORBIDDEN, NOT_FOUND, tuple(headers))
        data = json(documents.token(found, result.found, secret))
        return OK, [JSON, *headers], pretty(data) if params.pretty else data

    def _read_token(self, environ: Environ, accessor: str) -> Answer:
        self._access.permissions.for_read(environ)  # refuse an unknown token before it waits

        def view(acl: Everything, _: Params) -> Any:
            found = acl.tokens.get(links.check_id(accessor, "token"))
            if found is None or is_expired(found):
                return None
            may_write = self._access.permissions.local(environ).may(WRITE, "acl")
            return documents.token(
                found, acl, documents.shown_secret(found) if may_write else documents.HIDDEN
            )

        return self._read(environ, TOKENS, view)

    def new_token(self, environ: Environ) -> Answer:
        """PUT: create a token."""
        return self._put_token(environ, "")

    def _put_token(self, environ: Environ, accessor: str) -> Answer:
        params = _params(environ)
        given = body.token(self._body(environ))
        if accessor and given.get("AccessorID", accessor) not in ("", accessor):
            raise RequestRefused(
                400, "Bad request: Token Accessor ID in URL and payload do not match"
            )
        actor = self._access.permissions.require(environ, WRITE, "acl").accessor
        wanted: list[tuple[Token, str]] = []

        def judge(acl: Everything) -> Draft:
            if accessor:
                changed = tokens.changed(accessor, given, acl)
                wanted[:] = [(changed, documents.shown_secret(changed))]
            else:
                wanted[:] = [tokens.new(given, acl, keep=self._keep)]
            return Draft([wanted[0][0]])

        acl, done = self._changes.execute(environ, actor, judge)
        token, secret = wanted[0]
        return json_answer(
            json(documents.token(_now(token, acl.tokens.get(token.accessor), done), acl, secret)),
            indent=params.pretty,
        )

    def clone(self, environ: Environ, accessor: str) -> Answer:
        """PUT: create a token with the same permissions as an existing token."""
        params = _params(environ)
        given = body.token(self._body(environ))
        actor = self._access.permissions.require(environ, WRITE, "acl").accessor
        wanted: list[tuple[Token, str]] = []

        def judge(acl: Everything) -> Draft:
            old = acl.tokens.get(links.check_id(accessor, "token"))
            if old is None or is_expired(old):
                raise RequestRefused(FORBIDDEN, NOT_FOUND)
            wanted[:] = [tokens.cloned(old, given.get("Description", ""), keep=self._keep)]
            return Draft([wanted[0][0]])

        acl, done = self._changes.execute(environ, actor, judge)
        token, secret = wanted[0]
        return json_answer(
            json(documents.token(_now(token, None, done), acl, secret)), indent=params.pretty
        )

    def _delete_token(self, environ: Environ, accessor: str) -> Answer:
        actor = self._access.permissions.require(environ, WRITE, "acl").accessor
        if not tokens.is_uuid(accessor):
            raise RequestRefused(500, "Accessor ID is missing or an invalid UUID")
        id_ = accessor.lower()
        if id_ == ANONYMOUS_ID:
            raise RequestRefused(500, "Delete operation not permitted on the anonymous token")
        if id_ == actor:
            raise RequestRefused(
                500, "Deletion of the request's authorization token is not permitted"
            )
        return self._delete(environ, actor, TOKENS, id_)

    # -- policies and roles --

    def policies(self, environ: Environ) -> Answer:
        """GET: list all policies."""
        return self._read(
            environ,
            POLICIES,
            lambda acl, _: [documents.listed_policy(one) for one in acl.policies.values()],
        )

    def roles(self, environ: Environ) -> Answer:
        """GET: list all roles, or only the roles with a given policy."""

        def view(acl: Everything, params: Params) -> Any:
            policy = params.query.get("policy", ("",))[0]
            return [
                documents.role(one, acl)
                for one in acl.roles.values()
                if not policy or policy in one.policies
            ]

        return self._read(environ, ROLES, view)

    def policy(self, environ: Environ, id_: str) -> Answer:
        """GET, PUT and DELETE: read, change or delete a policy."""
        if not id_:
            raise RequestRefused(400, "Bad request: Missing policy ID")
        match environ["REQUEST_METHOD"]:
            case "GET":
                return self._read(
                    environ,
                    POLICIES,
                    lambda acl, _: _shown(acl.policies.get(links.check_id(id_, "policy"))),
                )
            case "PUT":
                return self._put_policy(environ, id_)
            case _:
                return self._delete_policy(environ, id_)

    def policy_by_name(self, environ: Environ, name: str) -> Answer:
        """GET: find a policy by its name."""
        return self._read(
            environ,
            POLICIES,
            lambda acl, _: _shown(
                next((one for one in acl.policies.values() if one.name == name), None)
            ),
        )

    def new_policy(self, environ: Environ) -> Answer:
        """PUT: create a policy."""
        return self._put_policy(environ, "")

    def _put_policy(self, environ: Environ, id_: str) -> Answer:
        given = body.policy(self._body(environ))
        if id_ and given.get("ID", id_) not in ("", id_):
            raise RequestRefused(400, "Bad request: Policy ID in URL and payload do not match")
        if not id_ and given.get("ID"):
            raise RequestRefused(
                400, "Bad request: Cannot specify the ID when creating a new policy"
            )
        status, headers, data = self._put(
            environ,
            lambda acl: policies.policy(id_, given, acl),
            lambda one, _: documents.policy(one),
        )
        return status, [*headers, *policies.skipped(given.get("Rules", ""))], data

    def _delete_policy(self, environ: Environ, id_: str) -> Answer:
        actor = self._access.permissions.require(environ, WRITE, "acl").accessor
        if links.check_id(id_, "policy") == MANAGEMENT_ID:
            raise RequestRefused(
                500, "Delete operation not permitted on the builtin global-management policy"
            )
        return self._delete(environ, actor, POLICIES, links.check_id(id_, "policy"))

    def role(self, environ: Environ, id_: str) -> Answer:
        """GET, PUT and DELETE: read, change or delete a role."""
        if not id_:
            raise RequestRefused(400, "Bad request: Missing role ID")
        match environ["REQUEST_METHOD"]:
            case "GET":
                return self._read_role(
                    environ, lambda acl: acl.roles.get(links.check_id(id_, "role"))
                )
            case "PUT":
                return self._put_role(environ, id_)
            case _:
                actor = self._access.permissions.require(environ, WRITE, "acl").accessor
                return self._delete(environ, actor, ROLES, links.check_id(id_, "role"))

    def role_by_name(self, environ: Environ, name: str) -> Answer:
        """GET: find a role by its name."""
        return self._read_role(
            environ, lambda acl: next((one for one in acl.roles.values() if one.name == name), None)
        )

    def new_role(self, environ: Environ) -> Answer:
        """PUT: create a role."""
        return self._put_role(environ, "")

    def _read_role(self, environ: Environ, find: Callable[[Everything], Role | None]) -> Answer:
        try:
            return self._read(
                environ,
                ROLES,
                lambda acl, _: documents.role(one, acl) if (one := find(acl)) else None,
            )
        except RequestRefused as refused:
            if refused.text != NOT_FOUND or refused.headers == NO_INDEX:
                raise
            return 404, [], b""

    def _put_role(self, environ: Environ, id_: str) -> Answer:
        given = body.role(self._body(environ))
        if given.get("ID", id_) not in ("", id_):
            raise RequestRefused(400, "Bad request: Role ID in URL and payload do not match")
        return self._put(environ, lambda acl: policies.role(id_, given, acl), documents.role)

    # -- shared parts --

    def _body(self, environ: Environ) -> bytes:
        """Read the body of a request that may change the ACL."""
        self._access.permissions.require(environ, WRITE, "acl")
        return read_body(environ, BODY_BYTES_MAX)

    def _read(
        self, environ: Environ, kind: str, view: Callable[[Everything, Params], Any]
    ) -> Answer:
        """Respond with the part of the ACL that ``view`` returns. ``view`` returns None if the
        requested record does not exist.
        """
        params = _read_params(environ)
        try:
            self._access.check_datacenter(params)
            self._access.permissions.local(environ)  # finds a new token even with ``?stale``
            token = self._access.permissions.token(environ)
            result = self._access.read(Query(Kind.ACL, kind.encode(), token=token), params)
            self._access.permissions.require_local(environ, READ, "acl")
            told = view(result.found, params)
        except RequestRefused as refused:
            raise RequestRefused(refused.status, refused.text, NO_INDEX) from None
        headers = self._access.headers(result, params)
        if told is None:
            raise RequestRefused(FORBIDDEN, NOT_FOUND, tuple(headers))
        data = json(told)
        return OK, [JSON, *headers], pretty(data) if params.pretty else data

    def _put(
        self,
        environ: Environ,
        judge: Callable[[Everything], Policy | Role],
        document: Callable[[Any, Everything], Document],
    ) -> Answer:
        params = _params(environ)
        actor = self._access.permissions.require(environ, WRITE, "acl").accessor
        wanted: list[Policy | Role] = []

        def draft(acl: Everything) -> Draft:
            wanted[:] = [judge(acl)]
            return Draft([wanted[0]])

        acl, done = self._changes.execute(environ, actor, draft)
        record = wanted[0]
        old: Policy | Role | None = (
            acl.policies.get(record.id) if isinstance(record, Policy) else acl.roles.get(record.id)
        )
        return json_answer(json(document(_now(record, old, done), acl)), indent=params.pretty)

    def _delete(self, environ: Environ, actor: str, kind: str, id_: str) -> Answer:
        """Delete a record. The request also succeeds if the record does not exist."""

        def judge(acl: Everything) -> Draft | None:
            known = {TOKENS: set(acl.tokens), POLICIES: set(acl.policies), ROLES: set(acl.roles)}[
                kind
            ]
            return Draft(deletes=[row_id(kind, id_)]) if id_ in known else None

        self._changes.execute(environ, actor, judge)
        return json_answer(b"true", indent=_params(environ).pretty)


def _params(environ: Environ) -> Params:
    """Parse the query parameters of a request that changes the ACL."""
    params = parameters.parse_for_write(environ["QUERY_STRING"])
    parameters.check_headers(environ, params)
    return params


def _read_params(environ: Environ) -> Params:
    params = parameters.parse(environ["QUERY_STRING"])
    parameters.check_headers(environ, params)
    return params


def _shown(found: Policy | None) -> Document | None:
    return documents.policy(found) if found else None


def _now(record: Any, old: Any, done: AclResult | None) -> Any:
    """Return a record as it is now stored, with the indexes and times from the result ``done``."""
    if done is None:
        return record
    completed = msgspec.structs.replace(
        record, create_index=old.create_index if old else done.index, modify_index=done.index
    )
    return complete_times(completed, done.stamp_ms) if isinstance(completed, Token) else completed


def _reset_index(file: Path) -> int:
    """Read the number in the file with which an operator allows another bootstrap. Return 0 if the
    file can't be read or contains no valid number.
    """
    try:
        text = file.read_text(encoding="utf-8").strip()
    except (OSError, UnicodeDecodeError):
        return 0
    if not (text.isascii() and text.isdigit() and len(text) < 20):
        log.error("ignoring %s: the file must contain only the ACL reset index, as a number", file)
        return 0
    return int(text)
