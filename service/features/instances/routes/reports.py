"""``PUT /v1/clients/ID``: receives status reports from application processes."""

import re
from functools import partial
from typing import Annotated

from flask import request
from msgspec.structs import replace

from service.api.acl.guard import checked_in_view, permission
from service.api.acl.resolver import denied, permission_denied
from service.api.http import cluster_id
from service.api.http.errors import REASON, ApiError, header_text
from service.api.http.types import Environ, ResponseTuple
from service.api.native.problems import Problem, problem_response
from service.api.native.requests import PREFIXES_MAX, Body
from service.api.native.views import JsonResponse, NativeBlueprint
from service.api.services import Services, on_start, services
from service.domain.acl.authorizer import ALLOW_ALL, Authorizer
from service.domain.acl.records import RESERVED_PREFIX
from service.domain.acl.rules import READ, WRITE
from service.domain.quoting import quote_short
from service.errors import BackendError, NoLeader
from service.features.instances import wording
from service.features.instances.batches import Batcher
from service.features.instances.model import (
    UNKNOWN_MAX,
    VERDICTS_MAX,
    Entry,
    Fetcher,
    PolicyLink,
    Process,
    Rejection,
    Report,
    Store,
)
from service.features.instances.queries import TurnQueue
from service.features.instances.receipts import Receipt, Receipts, ReceiptSource
from service.features.instances.states import prefix_ranges
from service.store.rows import grants
from service.store.rows.subjects import have_same_subject

NAME_CHARACTERS_MAX = 256
PREFIX_BYTES_MAX = 1024
TEXT_CHARACTERS_MAX = 256
ASKED_MAX = 200
INTERVAL_SECONDS = 0.1
"""The interval between batches. Waking the agent costs more than handling a report."""

_PATH = "/v1/clients/"
_ID = re.compile(r"[A-Za-z0-9_-]{8,64}")
_REPORTS_DENIED = (
    "the token's service_prefix rule denies reports, so this process can read its settings but"
    " doesn't take part in rollouts"
)
_BODY = Body(64 * 1024)

blueprint = NativeBlueprint(__name__)


@on_start(blueprint)
def _set_up(shared: Services) -> None:
    shared.fast_puts[_PATH] = shared.instance(_ReportHandler).put


@blueprint.put(_PATH + "<text:process>")
@permission(
    checked_in_view(
        "Requires key_prefix read and service_prefix write permission on all Prefixes."
        " A gate requires key_prefix write permission instead."
    )
)
def put_report(process: str, body: Annotated[Report, _BODY]) -> JsonResponse[Receipt]:
    """Report a process's health and the revision it's using.

    :param process: a random ID that the process generates at startup.
    """
    # The fast path bypasses this view, so add new checks to _ReportHandler.store.
    return services().instance(_ReportHandler).store(process, body, request.environ)


class _ReportHandler:
    """Validates the status reports of client processes, and passes them to the agent in batches."""

    def __init__(self, shared: Services) -> None:
        self._shared = shared
        self._batches = Batcher(self._send_batch, INTERVAL_SECONDS)

    def put(self, id_: str, environ: Environ) -> ResponseTuple:
        """Handle ``PUT /v1/clients/ID`` on the fast path, which bypasses Flask."""
        try:
            return self.store(id_, _BODY.read(environ, Report), environ).response()
        except (ApiError, BackendError) as error:
            return problem_response(error, "PUT", environ)

    def _send_batch(self, entries: list[Entry]) -> list[Receipts | None]:
        stored = self._shared.backend.call_feature(Store(entries), list[bool])
        receipts = self._shared.instance(ReceiptSource).prepare()
        self._shared.access.reads.await_acl_mode()
        return [receipts if is_stored else None for is_stored in stored]

    def store(self, id_: str, report: Report, environ: Environ) -> JsonResponse[Receipt]:
        shared = self._shared
        if not _ID.fullmatch(id_):
            expected = "expected 8 to 64 letters, digits, hyphens, or underscores"
            raise Problem(400, f"invalid process ID {quote_short(id_)}: {expected}")
        _validate_and_sanitize(report)
        if not (shared.backend.node_state.leader_known or report.goodbye):
            raise NoLeader(shared.backend.node_state.reason)
        epoch = shared.permissions.epoch
        authorizer = _authorize(shared, environ, id_, report)
        address = shared.access.writes.origin(environ, authorizer.accessor).address
        owner = _resolve_owner(shared, environ, report)
        # The agent fills in the two arrival times.
        process = Process(owner, id_, address, 0.0, 0.0, report)
        receipts = self._batches.submit(process)
        if receipts is None:
            text = "report memory quota exceeded for this token and address on this node"
            raise Problem(429, text, (("Retry-After", "10"),))
        # Collect the reports after storing this one. Of two processes that claim a turn at the same
        # time, at least one then sees the other.
        place = shared.instance(TurnQueue).place(process) if report.wants_place else Receipt()
        # ACLs may have been enabled while we waited. Authorize again, since the response could
        # contain canary values from after that point.
        if shared.permissions.epoch != epoch:
            _authorize(shared, environ, id_, report)
        receipt = receipts(report) | place
        return JsonResponse(receipt, [(cluster_id.HEADER, shared.backend.node_state.cluster_id)])


def _resolve_owner(shared: Services, environ: Environ, report: Report) -> str:
    """Return the accessor that a report's process belongs to.

    Changing a binding rule's role revokes a workload's secret and gives it a new identity. Unless
    that identity could still report for the old one, the process would appear to have crashed.
    """
    accessor = shared.permissions.owner(environ)
    if not report.owner:
        return accessor
    is_allowed = partial(have_same_subject, accessor=accessor, other=report.owner)
    if not shared.access.reads.in_short_transaction(is_allowed):
        raise Problem(403, "Owner must be an identity with this token's auth method and subject")
    return report.owner


def _authorize(shared: Services, environ: Environ, id_: str, report: Report) -> Authorizer:
    """Check that the request's token may send the report, and return the authorizer."""
    authorizer = shared.permissions.local(environ)
    if _find_denial(authorizer, report) is None and not _missing_rules(authorizer, report):
        return authorizer
    authorizer = shared.permissions.fresh(environ)  # the local ACL data may be stale
    if (denial := _find_denial(authorizer, report)) is not None:
        raise denial
    if not (missing := _missing_rules(authorizer, report)):
        return authorizer
    # A reader and an application with an incomplete policy look the same. As a fetcher, the process
    # is visible but has no say. Without ranges, the entry only retires the process's earlier one.
    address = shared.access.writes.origin(environ, authorizer.accessor).address
    owner = _resolve_owner(shared, environ, report)
    fetcher = Fetcher(owner, id_, address, 0, 0, (), report.index, report.sequence)
    is_person = any(authorizer.has_deny_rule("service", prefix.encode()) for prefix in missing)
    policy = PolicyLink() if is_person else _policy_to_extend(shared, authorizer, missing[-1])
    if not (is_person or report.goodbye):
        fetcher.ranges = tuple(prefix_ranges(report.prefixes))
        if report.rollouts:
            fetcher.name, fetcher.missing, fetcher.policy = report.name, missing, policy
    shared.backend.notify_feature(Store([fetcher]))
    advice = wording.cannot_report("this process", policy.name, missing)
    raise permission_denied(((REASON, header_text(_REPORTS_DENIED if is_person else advice)),))


def _policy_to_extend(shared: Services, authorizer: Authorizer, prefix: str) -> PolicyLink:
    """Return the token's editable policy with the most specific rule for reading ``prefix``.

    That's the one that is least likely to be shared with other applications.
    """
    find = partial(grants.find_by_accessor, authorizer.accessor)
    records = shared.access.reads.in_short_transaction(find)
    rules = shared.access.resolver.grants(records).rules

    def specificity(link: PolicyLink) -> int:
        covering = (it for it in rules[link.name] if it.is_prefix and prefix.startswith(it.name))
        return max((len(it.name) for it in covering if it.resource == "key"), default=-1)

    links = [
        PolicyLink(policy.id, policy.name)
        for policy in records.policies
        if policy.name in rules and not policy.id.startswith(RESERVED_PREFIX)
    ]
    return max(links, key=specificity, default=PolicyLink())


def _find_denial(authorizer: Authorizer, report: Report) -> ApiError | None:
    """Return the error for a report on keys that these permissions don't cover, or None.

    An instance needs read permission on every prefix. Gates need write permission instead, because
    they approve changes.
    """
    if authorizer is ALLOW_ALL:
        return None
    access = WRITE if report.gate else READ
    for prefix in report.prefixes:
        if not authorizer.allows_all(access, prefix.encode()):
            return denied(access, "key_prefix", prefix)
    return None


def _missing_rules(authorizer: Authorizer, report: Report) -> tuple[str, ...]:
    """Return the prefixes whose rollouts the token may not take part in.

    The service name is the key prefix, because a client can choose any instance or group name.
    """
    if authorizer is ALLOW_ALL or report.gate:
        return ()
    allows = partial(authorizer.allows_all, WRITE, resource="service")
    return tuple(prefix for prefix in report.prefixes if not allows(prefix.encode()))


def _validate_and_sanitize(report: Report) -> None:
    """Validate a report and sanitize its strings in place.

    Long strings are truncated, since rejecting the report would make the process appear lost.
    """
    _check_size("Name", len(report.name), "characters", 1, NAME_CHARACTERS_MAX)
    _check_size("Prefixes", len(report.prefixes), "entries", 1, PREFIXES_MAX)
    _check_size("Asked", len(report.asked or ()), "entries", 0, ASKED_MAX)
    for prefix in report.prefixes:
        _check_size("a prefix", len(prefix.encode()), "bytes", 0, PREFIX_BYTES_MAX)
    report.name = _sanitize(report.name)
    report.source = _sanitize(report.source)
    report.cluster = _sanitize(report.cluster)
    report.group = _sanitize(report.group)
    report.host = _sanitize(report.host)
    report.turn = _sanitize(report.turn)
    report.crash = _sanitize(report.crash)
    report.command = _sanitize(report.command)
    report.startup_crash = _sanitize(report.startup_crash)
    # A gate needs no service rule, so it must not act as an instance.
    report.rollouts = report.rollouts and not (report.unregistered or report.gate)
    report.goodbye = report.goodbye and not report.crash
    report.unknown = tuple(map(_sanitize, report.unknown[:UNKNOWN_MAX]))
    report.rejected = _sanitize_rejection(report.rejected)
    if verdicts := report.verdicts[:VERDICTS_MAX]:
        report.verdicts = tuple(
            replace(verdict, output=_sanitize(verdict.output)) for verdict in verdicts
        )
    if canary_status := report.trial:
        report.trial = replace(canary_status, rejected=_sanitize_rejection(canary_status.rejected))
    if check := report.check:
        report.check = replace(check, problem=_sanitize(check.problem))


def _sanitize_rejection(rejection: Rejection | None) -> Rejection | None:
    return rejection and Rejection(
        rejection.index, _sanitize(rejection.key), _sanitize(rejection.rule)
    )


def _check_size(field: str, size: int, unit: str, minimum: int, maximum: int) -> None:
    if not minimum <= size <= maximum:
        raise Problem(400, f"{field} has {size} {unit}; expected {minimum} to {maximum}")


def _sanitize(text: str) -> str:
    """Truncate a string and replace unprintable characters, such as terminal escapes."""
    if len(text) > TEXT_CHARACTERS_MAX:
        text = text[: TEXT_CHARACTERS_MAX - 3] + "..."
    if text.isprintable():
        return text
    return "".join(
        character if character.isprintable() else " " if character.isspace() else "\ufffd"
        for character in text
    )
