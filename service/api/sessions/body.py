"""Consul-compatible decoding and validation for ``PUT /v1/session/create``."""

from typing import Any

from service.api.go import json as gojson
from service.api.go.json import JsonError, Number, Pairs
from service.api.go.numbers import parse_duration
from service.api.http import narrowing
from service.api.http.errors import ApiError
from service.api.http.long_input import offload_large_input
from service.api.http.responses import sessions
from service.domain.entries import ServiceCheck, Session

SERF_HEALTH = "serfHealth"
"""The only supported health check, which every node has."""
SESSION_BYTES_MAX = 1_024
"""The maximum size of a session as JSON. An unnamed session takes about 250 bytes."""

_DEFAULT_LOCK_DELAY_NS = 15 * 10**9
_SECOND_NS = 10**9
_LOCK_DELAY_NS_MIN = 1000
"""Smaller lock delays are treated as seconds. As in Consul, this includes strings like ``5ns``."""
_TTL_SECONDS_MIN = 10
_TTL_SECONDS_MAX = 86_400
_BEHAVIORS = ("release", "delete")
_INT64_MODULUS = 1 << 64
_INT64_MIN = -(1 << 63)
_STRUCT = "struct { LockDelay interface {}; *structs.Alias }"
_FIELDS = (
    "ID",
    "Name",
    "Node",
    "NodeChecks",
    "ServiceChecks",
    "LockDelay",
    "Behavior",
    "TTL",
    "CreateIndex",
    "ModifyIndex",
    "Checks",
    *narrowing.SCOPE_FIELDS,
)


class _Body:
    """The fields of a session creation request, with Consul's defaults."""

    def __init__(self, node: str) -> None:
        self.name = ""
        self.node = node
        self.has_explicit_node = False
        self.behavior = _BEHAVIORS[0]
        self.ttl = ""
        self.node_checks: list[str] | None = [SERF_HEALTH]
        self.checks: list[str] | None = [SERF_HEALTH]
        self.service_checks: list[ServiceCheck] | None = None
        self.lock_delay: Any = None

    def fill(self, pairs: Pairs) -> None:
        """Set the fields from the (name, value) pairs of a JSON object, in order."""
        for field, _, value in gojson.fields(pairs, _FIELDS):
            if field:
                self._set(field, value)

    def _set(self, field: str, value: Any) -> None:
        target = f"Go struct field .{field}"
        match field:
            case _ if field in narrowing.SCOPE_FIELDS:
                narrowing.check_field(field, value, target)
            case "LockDelay":
                self.lock_delay = value
            case "NodeChecks":
                self.node_checks = _names(value, target, "string")
            case "Checks":
                self.checks = _names(value, target, "types.CheckID")
            case "ServiceChecks":
                self.service_checks = _service_checks(value, target)
            case "CreateIndex" | "ModifyIndex" if value is not None:
                gojson.unsigned(value, target)
            case "Behavior" if value is not None:
                self.behavior = gojson.text(value, target, "structs.SessionBehavior")
            case "Node" if value is not None:
                self.node = gojson.text(value, target)
                self.has_explicit_node = True
            case _ if value is not None:
                # This includes ID, which is accepted but never used.
                setattr(self, field.lower(), gojson.text(value, target))
            case _:
                pass


@offload_large_input
def parse(body: bytes, node: str) -> tuple[_Body, int]:
    """Decode the JSON body of a request that creates a session.

    :param node: the name of this node.
    :returns: the fields of the body, and the lock delay in nanoseconds.
    :raises ApiError: with Consul's status and error text.
    """
    fields = _Body(node)
    try:
        if body:
            value = gojson.decode(body)
            if isinstance(value, Pairs):
                fields.fill(value)
            elif value is not None:
                raise gojson.type_mismatch(value, "Go value", _STRUCT)
        return fields, _lock_delay_ns(fields.lock_delay)
    except (JsonError, ValueError) as rejection:
        raise ApiError(400, f"Request decode failed: {rejection}") from None


def check(fields: _Body, lock_delay_ns: int, id_: str, node_exists: Any) -> Session:
    """Validate the fields and build the session.

    :param node_exists: returns whether the cluster has a node with the given name.
    :raises ApiError: with Consul's status and message.
    """
    behavior = fields.behavior or _BEHAVIORS[0]
    if behavior not in _BEHAVIORS:
        raise ApiError(500, f"Invalid Behavior setting '{behavior}'")
    ttl_ns = _ttl_ns(fields.ttl)
    if not node_exists(fields.node):
        raise ApiError(500, "Missing node registration")
    # Checks is the old name for NodeChecks, and emptying either list clears both.
    node_checks = fields.node_checks if fields.checks else []
    checks = fields.checks if node_checks else []
    for name in [
        *(checks or []),
        *(node_checks or []),
        *(item.id for item in fields.service_checks or []),
    ]:
        if name != SERF_HEALTH:
            raise ApiError(500, f"Missing check '{name}' registration")
    session = Session(
        id_,
        fields.name,
        fields.node,
        lock_delay_ns,
        behavior,
        fields.ttl,
        ttl_ns,
        node_checks,
        fields.service_checks,
    )
    if (size := len(sessions([session]))) > SESSION_BYTES_MAX:
        raise ApiError(
            413,
            f"The session has {size} bytes as JSON; at most {SESSION_BYTES_MAX} are allowed."
            " Shorten its name.",
        )
    return session


def _names(value: Any, target: str, go_type: str) -> list[str] | None:
    if value is None:
        return None
    if not isinstance(value, list) or isinstance(value, Pairs):
        raise gojson.type_mismatch(value, target, f"[]{go_type}")
    # Go decodes into the default list, ["serfHealth"], and null leaves an element unchanged.
    return [
        gojson.text(item, target, go_type) if item is not None else "" if position else SERF_HEALTH
        for position, item in enumerate(value)
    ]


def _service_checks(value: Any, target: str) -> list[ServiceCheck] | None:
    if value is None:
        return None
    if not isinstance(value, list) or isinstance(value, Pairs):
        raise gojson.type_mismatch(value, target, "[]structs.ServiceCheck")
    return [_service_check(item, target) for item in value]


def _service_check(value: Any, target: str) -> ServiceCheck:
    if value is not None and not isinstance(value, Pairs):
        raise gojson.type_mismatch(value, target, "structs.ServiceCheck")
    fields = {"ID": "", "Namespace": ""}
    for field, _, item in gojson.fields(value or (), fields):
        if field and item is not None:
            fields[field] = gojson.text(item, f"Go struct field ServiceCheck.ServiceChecks.{field}")
    return ServiceCheck(fields["ID"], fields["Namespace"])


def _lock_delay_ns(value: Any) -> int:
    if value is None:
        return _DEFAULT_LOCK_DELAY_NS
    if isinstance(value, Number):
        number = float(value)
        nanoseconds = int(number) if abs(number) < -_INT64_MIN else _INT64_MIN
    elif isinstance(value, str):
        nanoseconds = parse_duration(value)
    else:
        return 0
    if nanoseconds < _LOCK_DELAY_NS_MIN:
        nanoseconds *= _SECOND_NS
    # Wrap around on overflow, like Go's int64.
    return (nanoseconds - _INT64_MIN) % _INT64_MODULUS + _INT64_MIN


def _ttl_ns(text: str) -> int:
    if not text:
        return 0
    try:
        ttl_ns = parse_duration(text)
    except ValueError as error:
        raise ApiError(500, f"Session TTL '{text}' invalid: {error}") from None
    if ttl_ns and not _TTL_SECONDS_MIN * _SECOND_NS <= ttl_ns <= _TTL_SECONDS_MAX * _SECOND_NS:
        raise ApiError(500, f"Invalid Session TTL '{ttl_ns}', must be between [10s=24h0m0s]")
    return ttl_ns
