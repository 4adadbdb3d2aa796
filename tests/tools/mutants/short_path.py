"""Faults on the short path of the web worker, as rows for :mod:`tests.tools.mutants.service`."""

WRITES = "service/api/fast/plain_writes.py"
CACHE = "service/api/reads/response_cache.py"
REQUIRED = "service/api/reads/required_index.py"
SERVER = "service/worker/short_path.py"


def _test(name: str) -> tuple[str]:
    return (f"tests/service/api/test_short_path.py::test_{name}",)


SHORT_PATH = (
    (
        "short: answer too early",
        "a write is acknowledged when it is submitted",
        WRITES,
        "return PENDING",
        "return _TRUE",
        _test("a_write_is_answered_with_the_agents_result"),
    ),
    (
        "short: no permission",
        "any token may write any key",
        WRITES,
        'if not who.may(WRITE, "key", key):',
        "if False:",
        _test("permissions_apply"),
    ),
    (
        "short: old permission",
        "a deleted token still writes",
        WRITES,
        "return Permitted(seen_index, ",
        "return (",
        _test("permissions_apply"),
    ),
    (
        "short: any header",
        "conditions in headers are ignored",
        WRITES,
        " or not HARMLESS.issuperset(fields.variables)",
        "",
        _test("a_header_keeps_its_meaning"),
    ),
    (
        "short: read too early",
        "a cached response ignores the index of its barrier",
        CACHE,
        "after_barrier(outcome.index,",
        "after_barrier(0,",
        _test("each_cached_read_has_one_barrier"),
    ),
    (
        "short: consistent by lease",
        "the lease confirms a consistent read",
        CACHE,
        "lease=not freshness.consistent",
        "lease=True",
        _test("only_default_reads_use_the_lease"),
    ),
    (
        "short: old epoch",
        "a cached response survives when access control is turned on",
        CACHE,
        " or epoch != self._epoch or ",
        " or ",
        _test("a_cached_read_ends_with_the_access_control_switch"),
    ),
    (
        "short: old age",
        "a stale read reports the age of the cached response",
        CACHE,
        "if not entry.contact:",
        "if True:",
        _test("a_stale_read_has_the_present_age_and_value"),
    ),
    (
        "short: stale too early",
        "a stale read at the leader misses an acknowledged write",
        REQUIRED,
        "self._backend.answered_index(place)",
        "0",
        _test("a_stale_read_waits_for_an_acknowledged_write"),
    ),
    (
        "short: no limit",
        "a client at a limit is not refused",
        SERVER,
        "or service.admit is not None",
        "",
        _test("a_client_at_a_limit_is_refused"),
    ),
)
