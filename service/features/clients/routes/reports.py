"""``PUT /v1/clients/ID``: a process reports the revision that it uses."""

import re
from collections.abc import Callable
from typing import Annotated, TypedDict, cast

import msgspec
from flask import Blueprint, request
from flask.blueprints import BlueprintSetupState
from flask.sansio.app import App
from msgspec.structs import replace

from service.api.access import read_body
from service.api.acl.guard import permission, view_checks
from service.api.acl.resolver import denied
from service.api.http import cluster_id
from service.api.http.errors import RequestRefused
from service.api.http.responses import JSON, OK, json
from service.api.http.types import Answer, Environ
from service.api.monitoring.security_log import AS_PROBLEM
from service.api.openapi.annotations import documented, note
from service.api.services import Services, local_params, services
from service.domain.acl.authorizer import EVERYTHING, Authorizer
from service.domain.acl.rules import READ
from service.domain.quoting import quote_start
from service.errors import BackendError, NoLeader
from service.features.clients.model import Entry, Process, Rejection, Report, Store
from service.features.clients.routes.batches import Batches
from service.features.history.routes import problems
from service.features.history.routes.common import PREFIXES_MAX

BODY_BYTES_MAX = 64 * 1024
NAME_CHARACTERS_MAX = 256
PREFIX_BYTES_MAX = 1024
TEXT_CHARACTERS_MAX = 256
UNKNOWN_MAX = 20
PAUSE_SECONDS = 0.1
"""The pause between two batches for the agent. Waking the agent costs more than a report."""

_PATH = "/v1/clients/"
_ID = re.compile(r"[A-Za-z0-9_-]{8,64}")
_REPORT = msgspec.json.Decoder(Report)

blueprint = Blueprint("reports", __name__)


class NewKey(TypedDict):
    """A key of a candidate."""

    Key: str
    New: Annotated[bytes | None, note("Null deletes the key.")]


class Candidate(TypedDict, total=False):
    """The change that a process shall try."""

    Rollout: str
    Base: Annotated[int, note("The stored keys must be from this index or a later one.")]
    Keys: Annotated[list[NewKey], note("Left out if the report already names this rollout.")]


class Receipt(TypedDict, total=False):
    """The response to a report."""

    Index: Annotated[int, note("A receipt with a lower index than an earlier one is outdated.")]
    Next: Annotated[float, note("Report again after at most this number of seconds.")]
    Trial: Candidate


Receipts = Callable[[Report], Receipt]


def answer_with(app: App, prepare: Callable[[], Receipts]) -> None:
    """Let another feature fill the receipts. ``prepare`` is called for each batch of reports."""
    app.extensions[__name__].prepare = prepare


@blueprint.record
def _set_up(setup: BlueprintSetupState) -> None:
    shared = services(setup.app)
    reports = setup.app.extensions[__name__] = _Reports(shared)
    shared.fast_puts[_PATH] = reports.put


@blueprint.put(_PATH + "<text:process>")
@permission(view_checks("Needs the right to read every key below the prefixes of the report."))
@documented(Receipt, body=Report)
def put_report(process: str) -> Answer:
    """Report which revision of its settings a process uses.

    :param process: a random id, which is new for each start of a process.
    """
    local_params()
    return services().fast_puts[_PATH](process, request.environ)


class _Reports:
    """Passes the reports that a worker receives to the agent."""

    def __init__(self, shared: Services) -> None:
        self._shared = shared
        self.prepare: Callable[[], Receipts] = lambda: lambda _: {}
        self._batches = Batches(self._pass_on, PAUSE_SECONDS)

    def put(self, id_: str, environ: Environ) -> Answer:
        try:
            receipt = self._store(id_, environ)
        except (RequestRefused, BackendError) as error:
            cast("dict[str, object]", environ)[AS_PROBLEM] = True  # a PUT has its own dictionary
            return problems.answer({"REQUEST_METHOD": "PUT"}, error)
        cluster = cluster_id.HEADER, self._shared.backend.node_state.cluster_id
        return json(receipt), OK, [JSON, cluster]

    def _pass_on(self, entries: list[Entry]) -> list[Receipts | None]:
        stored = self._shared.backend.ask_feature(Store(entries), list[bool])
        receipts = self.prepare()
        self._shared.access.reads.await_switch()
        return [receipts if has_room else None for has_room in stored]

    def _store(self, id_: str, environ: Environ) -> Receipt:
        shared = self._shared
        if not _ID.fullmatch(id_):
            expected = "expected 8 to 64 letters, digits, hyphens or underscores"
            raise RequestRefused(400, f"the id is {quote_start(id_)}; {expected}")
        report = _parse(read_body(environ, BODY_BYTES_MAX))
        if not (shared.backend.node_state.leader_known or report.goodbye):
            raise NoLeader(shared.backend.node_state.reason)
        epoch, who = shared.permissions.epoch, _authorize(shared, environ, report)
        address = shared.access.writes.origin(environ, who.accessor).address
        owner = shared.permissions.owner(environ)
        receipts = self._batches.submit(Process(owner, id_, address, 0.0, 0.0, report))
        if receipts is None:
            text = "this node has no room for more reports from this token and this address"
            raise RequestRefused(429, text, (("Retry-After", "10"),))
        # A receipt can contain a candidate, which may be newer than the switch of access control.
        if shared.permissions.epoch != epoch:
            _authorize(shared, environ, report)
        return receipts(report)


def _authorize(shared: Services, environ: Environ, report: Report) -> Authorizer:
    """Return the permissions of a client that may read all prefixes of its report."""
    who = shared.permissions.local(environ)
    if _hidden(who, report) is not None:
        who = shared.permissions.fresh(environ)  # this node may not know a new permission yet
        if (prefix := _hidden(who, report)) is not None:
            raise denied(READ, "key_prefix", prefix)
    return who


def _hidden(who: Authorizer, report: Report) -> str | None:
    """The first prefix of a report that a client may not read completely."""
    if who is EVERYTHING:
        return None
    return next((one for one in report.prefixes if not who.may_on_all(READ, one.encode())), None)


def _parse(body: bytes) -> Report:
    """Decode a report. Long explanations are cut, because a refused process would look lost."""
    try:
        report = _REPORT.decode(body)
    except (ValueError, RecursionError) as error:
        raise RequestRefused(400, f"the body can't be used: {str(error)[:200]}") from None
    _check_size("Name", len(report.name), "characters", 1, NAME_CHARACTERS_MAX)
    _check_size("Prefixes", len(report.prefixes), "entries", 1, PREFIXES_MAX)
    for prefix in report.prefixes:
        _check_size("a prefix", len(prefix.encode()), "bytes", 0, PREFIX_BYTES_MAX)
    report.name, report.source = _plain(report.name), _plain(report.source)
    report.cluster, report.group = _plain(report.cluster), _plain(report.group)
    report.crash = _plain(report.crash)
    report.goodbye = report.goodbye and not report.crash
    report.unknown = tuple(map(_plain, report.unknown[:UNKNOWN_MAX]))
    report.rejected = _plain_rejection(report.rejected)
    if trial := report.trial:
        report.trial = replace(trial, rejected=_plain_rejection(trial.rejected))
    if check := report.check:
        report.check = replace(check, problem=_plain(check.problem))
    return report


def _plain_rejection(found: Rejection | None) -> Rejection | None:
    return found and Rejection(found.index, _plain(found.key), _plain(found.rule))


def _check_size(what: str, size: int, unit: str, minimum: int, maximum: int) -> None:
    if not minimum <= size <= maximum:
        raise RequestRefused(400, f"{what} has {size} {unit}; expected {minimum} to {maximum}")


def _plain(text: str) -> str:
    """Shorten a text, and replace the characters that could control a terminal."""
    if len(text) > TEXT_CHARACTERS_MAX:
        text = text[: TEXT_CHARACTERS_MAX - 3] + "..."
    if text.isprintable():
        return text
    return "".join(one if one.isprintable() else " " if one.isspace() else "\ufffd" for one in text)
