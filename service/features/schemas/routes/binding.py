"""``/v1/schema/PREFIX`` and ``/v1/schemas``: bind, show and remove schemas."""

from contextlib import suppress
from functools import partial
from sqlite3 import Connection
from typing import Annotated, Any, TypedDict

import msgspec
from flask import Blueprint, request

from service.api import shares
from service.api.access import read_body
from service.api.acl.guard import permission, view_checks
from service.api.acl.resolver import denied
from service.api.http.errors import RequestRefused
from service.api.http.params import NO_PARAMS, parse_for_write
from service.api.http.problem_json import bytes_of, choice_of
from service.api.http.responses import JSON, OK, json
from service.api.http.types import Answer, Headers
from service.api.openapi.annotations import STALE, Parameter, documented, note, one_of
from service.api.reads.consistency import Freshness
from service.api.services import local_params, request_origin, services
from service.domain.acl.authorizer import Authorizer
from service.domain.acl.rules import READ, WRITE
from service.domain.commands import SetSchema
from service.domain.quoting import quote_start
from service.domain.results import HistoryResult
from service.errors import BackendError
from service.features.history.routes import common
from service.features.schemas import checking, rows
from service.features.schemas.checking import Violation
from service.features.schemas.routes import refusals
from service.features.schemas.routes.refusals import BrokenRule
from service.features.schemas.routes.writes import checker
from service.features.schemas.rows import Binding

MODES = ("enforce", "warn")
_PATH = "/v1/schema/<bytes:prefix>"
_MAY_WRITE = view_checks("Needs the right to write the whole prefix.")


class BoundPrefix(TypedDict):
    """A prefix that has a schema."""

    Prefix: str
    Mode: Annotated[str, one_of(*MODES)]
    Index: Annotated[int, note("The change that has bound the schema.")]


class BoundSchema(BoundPrefix):
    """A prefix and its schema."""

    Schema: Any


class NewSchema(BoundPrefix):
    """A schema that was just bound."""

    Violations: Annotated[list[BrokenRule], note("The first existing values that don't match.")]


class SchemaList(TypedDict):
    """The schemas of the prefixes that the token may read."""

    Schemas: list[BoundPrefix]


class SchemaRemoved(TypedDict):
    """The change that has removed a schema."""

    Index: int


class JsonSchema(TypedDict):
    """A JSON Schema of draft 2020-12."""


blueprint = Blueprint("binding", __name__)


@blueprint.get("/v1/schemas")
@permission(view_checks("Lists the prefixes whose keys the token may all read."))
@documented(SchemaList, query=[Parameter("prefix", "Only prefixes that begin with this."), STALE])
def list_schemas() -> Answer:
    """List the prefixes that have a schema."""
    params = local_params()
    start = bytes_of(params, "prefix")

    def query(who: Authorizer, connection: Connection) -> SchemaList:
        found = (one for one in rows.overview(connection) if one.prefix.startswith(start))
        return SchemaList(
            Schemas=[_shown(one) for one in found if who.may_on_all(READ, one.prefix)]
        )

    return common.show(params, [start], query)


@blueprint.get(_PATH)
@permission(view_checks("Needs the right to read the whole prefix."))
@documented(BoundSchema, query=[STALE])
def show_schema(prefix: bytes) -> Answer:
    """Show the schema that is bound to exactly this prefix."""
    folder = common.folder_of("the prefix", prefix)

    def query(who: Authorizer, connection: Connection) -> BoundSchema:
        if not who.may_on_all(READ, folder):
            raise denied(READ, "key_prefix", folder)
        if (found := rows.find(connection, folder)) is None:
            raise _missing(folder)
        schema = None
        with suppress(ValueError, RecursionError):  # a crafted archive can contain any bytes
            schema = msgspec.json.decode(found.schema.decode(), type=msgspec.Raw)
        return BoundSchema(**_shown(found), Schema=schema)

    return common.show(local_params(), (), query)


@blueprint.put(_PATH)
@permission(_MAY_WRITE)
@documented(
    NewSchema,
    body=JsonSchema,
    query=[Parameter("mode", "With warn, bad values are written.", Annotated[str, one_of(*MODES)])],
)
def bind_schema(prefix: bytes) -> Answer:
    """Bind a schema to a prefix, and list the existing values that don't match."""
    folder = common.folder_of("the prefix", prefix)
    enforce = choice_of(local_params(parse_for_write), "mode", MODES, "enforce") == "enforce"
    who = services().permissions.local(request.environ)  # an unknown token must not cause any work
    schema = read_body(request.environ, rows.SCHEMA_BYTES_MAX)
    with shares.turn(who.accessor, "schemas"):
        result, headers = _propose(SetSchema(folder, schema, enforce))
        if result.refusal:
            raise _too_many()
        binding = Binding(folder, enforce, result.index, schema)
        violations = _existing(who.accessor, binding)
    document = NewSchema(**_shown(binding), Violations=refusals.documents(violations))
    return json(document), OK, [JSON, *headers]


@blueprint.delete(_PATH)
@permission(_MAY_WRITE)
@documented(SchemaRemoved)
def remove_schema(prefix: bytes) -> Answer:
    """Remove the schema of a prefix. The keys stay."""
    local_params(parse_for_write)
    folder = common.folder_of("the prefix", prefix)
    result, headers = _propose(SetSchema(folder, None))
    if not result.count:
        raise _missing(folder)
    return json(SchemaRemoved(Index=result.index)), OK, [JSON, *headers]


def _propose(command: SetSchema) -> tuple[HistoryResult, Headers]:
    access, environ = services().access, request.environ

    def may(who: Authorizer) -> bool:
        return who.may_on_all(WRITE, command.prefix)

    def write(who: Authorizer, seen_index: int | None) -> tuple[HistoryResult, Headers]:
        if not may(who):
            raise denied(WRITE, "key_prefix", command.prefix)
        if command.schema is not None:
            _admit(who, command.prefix, command.schema)
        signed = msgspec.structs.replace(command, origin=request_origin(who.accessor))
        done = access.writes.propose(signed, environ, seen_index=seen_index)
        return msgspec.msgpack.decode(done.result, type=HistoryResult), done.headers

    return access.permissions.execute(environ, may, write)


def _admit(who: Authorizer, prefix: bytes, schema: bytes) -> None:
    """Refuse a schema that can't be used, or that exceeds the token's share."""
    if mistake := checker().run(who.accessor, partial(checking.mistake, schema)):
        raise RequestRefused(400, f"the schema can't be used: {mistake}")
    bound = services().access.reads.in_transaction(rows.checks, Freshness(fresh=True)).prefixes
    taken = [who.may_on_all(WRITE, one) for one in bound]
    if prefix not in bound and not shares.has_place(who, taken, rows.SCHEMAS_MAX):
        raise _too_many()


def _too_many() -> RequestRefused:
    text = f"at most {rows.SCHEMAS_MAX} prefixes can have a schema"
    return RequestRefused(400, f"{text}, and {shares.RULE}")


def _existing(accessor: str, binding: Binding) -> list[Violation]:
    """Check the stored values. The schema is already bound, so the request must not fail."""

    def read(who: Authorizer, connection: Connection) -> checking.Stored:
        if not who.may_on_all(READ, binding.prefix):
            raise denied(READ, "key_prefix", binding.prefix)
        return checking.Stored.read(connection, binding.prefix)

    with suppress(BackendError, RequestRefused):
        stored, _headers = common.read(services(), request.environ, NO_PARAMS, read)
        return checker().run(accessor, partial(checking.check_stored, stored, binding))
    return [Violation(binding.prefix, "was not checked, because its keys could not be read")]


def _shown(binding: Binding) -> BoundPrefix:
    prefix = binding.prefix.decode(errors="replace")
    return BoundPrefix(Prefix=prefix, Mode=binding.mode, Index=binding.at)


def _missing(folder: bytes) -> RequestRefused:
    return RequestRefused(404, f"no schema is bound to {quote_start(folder)}")
