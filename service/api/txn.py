"""Implements ``/v1/txn``.

A transaction with writes becomes one log entry. A transaction that only reads needs no log entry:
the worker evaluates it on a consistent view of the local state, after the same barrier as for any
other read.
"""

from collections.abc import Iterable, Sequence
from functools import partial

from service.api import params as parameters
from service.api import txn_body
from service.api.access import Access, read_body
from service.api.acl.resolver import DENIED
from service.api.conditions import INDEX
from service.api.consistency import ASKED, contact, effective, evaluate
from service.api.errors import RequestRefused, backend_failure
from service.api.http import Answer, Environ, Headers
from service.api.params import Params
from service.api.responses import JSON, each_entry, pretty, text
from service.domain.acl.authorizer import EVERYTHING, Authorizer
from service.domain.acl.rules import READ, WRITE
from service.domain.commands import Txn, TxnOperation
from service.domain.entries import Row
from service.domain.quoting import quote_key
from service.domain.results import decode_txn
from service.domain.txn import Outcome, only_reads
from service.errors import BackendError
from service.ipc.client import AgentClient
from service.reloading import Live

METHODS = ("OPTIONS", "PUT")
_DONE, _CONFLICT = 200, 409
_NANOSECONDS_A_MILLISECOND = 1_000_000
_FILTERED = frozenset({"get", "get-tree"})
_READING = frozenset({"check-index", "check-session"})


class Transactions:
    """Handles a worker's requests to ``/v1/txn``.

    :param access: provides the reads.
    """

    def __init__(self, backend: AgentClient, access: Access, live: Live) -> None:
        self._backend = backend
        self._access = access
        self._live = live

    def put(self, environ: Environ) -> Answer:
        """PUT: carry out a transaction, and return the results of all operations. If any operation
        fails, return only the failures.
        """
        try:
            settings = self._live.now
            # Refuse an unknown token before any work is done.
            self._access.permissions.local(environ)
            body = read_body(
                environ,
                max(settings.txn_bytes_max, settings.kv_value_bytes_max),
                "txn_bytes_max",
                "txn_max_req_len",
            )
            operations = txn_body.parse(body, settings.txn_operations_max)
            _check_values(operations, settings.kv_value_bytes_max)
            if only_reads(operations):
                return self._read(operations, environ)
            return self._write(operations, environ)
        except RequestRefused as refused:
            return refused.answer("PUT")
        except BackendError as error:
            return backend_failure(error, "PUT")

    def _write(self, operations: list[TxnOperation], environ: Environ) -> Answer:
        params = parameters.parse_for_write(environ["QUERY_STRING"])
        self._access.check_datacenter(params)

        def write(who: Authorizer, seen_index: int | None) -> Answer:
            # With seen_index, carry_out has already checked these permissions.
            if seen_index is None and (objections := _objections(who, operations)):
                return _answer(objections, [], params, [], b"")
            command = Txn(operations, parameters.origin(environ, who.accessor))
            done = self._access.writes.propose(command, environ, seen_index=seen_index)
            result = decode_txn(done.result)
            return _answer(
                result.failures,
                _seen(who, operations, result.rows),
                params,
                [(INDEX, str(result.index)), *done.headers],
                b"",
            )

        return self._access.permissions.carry_out(
            environ, lambda who: not _objections(who, operations), write
        )

    def _read(self, operations: list[TxnOperation], environ: Environ) -> Answer:
        params = parameters.parse(environ["QUERY_STRING"])
        parameters.check_cache_control(environ)
        self._access.check_datacenter(params)
        permissions = self._access.permissions
        who = (
            permissions.local(environ)
            if params.stale or params.available
            else permissions.fresh(environ)
        )
        objections = _objections(who, operations)
        outcome, local = evaluate(
            self._backend,
            params,
            partial(self._access.reads.transaction, [] if objections else operations),
        )
        if objections:
            outcome = Outcome(objections, [], [])
        known, milliseconds = contact(self._backend) if local else ASKED
        headers = [("X-Consul-Knownleader", known), ("X-Consul-Lastcontact", str(milliseconds))]
        if params.available or params.max_stale_ms:
            headers += effective(local)
        about = b',"Index":0,"LastContact":%d,"KnownLeader":%b,"ConsistencyLevel":""' % (
            milliseconds * _NANOSECONDS_A_MILLISECOND,
            known.encode(),
        )
        return _answer(
            outcome.failures, _seen(who, operations, outcome.rows), params, headers, about
        )


def _objections(who: Authorizer, operations: Sequence[TxnOperation]) -> list[tuple[int, str]]:
    """Check the permissions for all operations. The result contains the position and the error text
    of each refused operation. As in Consul, ``get`` and ``get-tree`` are never refused: their
    results contain only the keys that the client may read. If any operation is refused, the result
    also contains all operations that need a key but have none.
    """
    if who is EVERYTHING:
        return []
    denied = [_is_denied(who, operation) for operation in operations]
    if not any(denied):
        return []
    empty = [not operation.key and operation.verb != "delete-tree" for operation in operations]
    told = (
        ("Must provide key" if empty_one else DENIED if denied_one else "")
        for empty_one, denied_one in zip(empty, denied, strict=True)
    )
    return [(number, text) for number, text in enumerate(told) if text]


def _is_denied(who: Authorizer, operation: TxnOperation) -> bool:
    if operation.verb in _FILTERED:
        return False
    if operation.verb == "delete-tree":
        return not who.may_on_all(WRITE, operation.key)
    return not who.may(READ if operation.verb in _READING else WRITE, "key", operation.key)


def _seen(
    who: Authorizer, operations: Sequence[TxnOperation], rows: Sequence[Row]
) -> Sequence[Row]:
    """Remove the rows that the client may not read. Only ``get`` and ``get-tree`` can return such
    rows, because the permission for any other verb includes reading.
    """
    if who is EVERYTHING or _FILTERED.isdisjoint([operation.verb for operation in operations]):
        return rows
    return [row for row in rows if who.may(READ, "key", row.key)]


def _check_values(operations: Iterable[TxnOperation], bytes_max: int) -> None:
    for operation in operations:
        size = len(operation.value)
        if size > bytes_max:
            raise RequestRefused(
                413,
                f"Value for key {quote_key(operation.key)} is too large ({size} > {bytes_max}"
                " bytes)",
            )


def _answer(
    failures: Sequence[tuple[int, str]],
    rows: Sequence[Row],
    params: Params,
    headers: Headers,
    about: bytes,
) -> Answer:
    """Create the response to a transaction.

    :param about: additional members of the JSON object, already encoded.
    """
    if failures:
        errors = b",".join(
            b'{"OpIndex":%d,"What":%b}' % (number, text(what.encode("utf-8", "surrogateescape")))
            for number, what in failures
        )
        body = b'{"Results":null,"Errors":[%b]%b}' % (errors, about)
    else:
        body = b'{"Results":[%b],"Errors":null%b}' % (
            b",".join([b'{"KV":%b}' % entry for entry in each_entry(rows)]),
            about,
        )
    return (
        _CONFLICT if failures else _DONE,
        [JSON, *headers],
        pretty(body) if params.pretty else body,
    )
