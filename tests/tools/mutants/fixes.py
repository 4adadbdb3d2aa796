"""Shows that tests fail without the fixes of serious faults: ``python -m
tests.tools mutants-fixes``.

Each mutant removes one fix in a temporary copy; see :mod:`tests.tools.mutants.service`. ``--only
F1`` selects mutants by the beginning of their names. Mutants with the same number belong to one
fault. The groups are input that stops nodes (F1), exposed secrets (F2), nodes that return or pause
(F3), differences from Consul (F4), and rules of Raft that random tests rarely reach (core).
"""

from tests.tools.mutants import service
from tests.tools.mutants.service_faults import MUTANTS, Mutant

_SERVICE = {mutant.name: mutant for mutant in MUTANTS}

FIXES = (
    _SERVICE["twice in an archive"]._replace(
        name="F1.1 repeated session",
        tests=(
            "tests/service/features/backup/test_snapshot_wire.py::test_a_repeated_session_is_merged",
        ),
    ),
    Mutant(
        "F1.1 failed command",
        "a violated constraint stops the node",
        "service/store/failures.py",
        "dbapi2.IntegrityError,",
        "",
        ("tests/service/store/test_failures.py",),
    ),
    _SERVICE["appended as it came"]._replace(name="F1.2 undecodable command"),
    Mutant(
        "F1.2 recovery",
        "recovery keeps an entry that it must leave out",
        "raft/offline.py",
        "if entry.index in leave_out else",
        "if False else",
        ("tests/service/offline/test_leaving_out.py::test_entries_that_stop_every_node",),
    ),
    Mutant(
        "F1.3 jump",
        "a node accepts any term",
        "raft/core/reception.py",
        "> TERM_JUMP_MAX and not is_first:",
        "> TERM_JUMP_MAX and False:",
        ("tests/raft/core/test_plausible.py::test_a_term_far_ahead_is_refused",),
    ),
    Mutant(
        "F1.3 jump logged",
        "a refused jump of the term is not logged",
        "raft/runtime/driver.py",
        "except ImplausibleJump as",
        "except () as",
        ("tests/raft/runtime/test_faults.py::test_a_jump_of_the_term_is_logged",),
    ),
    Mutant(
        "F1.3 range logged",
        "a term outside the valid range is not logged",
        "raft/transport/http.py",
        "now >= self._next_warning_at:",
        "False:",
        ("tests/raft/transport/test_http_server.py::test_an_impossible_term_is_logged",),
    ),
    Mutant(
        "F1.3 recovery",
        "recovery continues from a forged term",
        "raft/offline.py",
        "in seen if term <= TERM_MAX",
        "in seen",
        ("tests/service/offline/test_leaving_out.py::test_a_term_out_of_range",),
    ),
    Mutant(
        "F1.4 parameters",
        "a query can have any number of parameters",
        "service/api/http/params.py",
        "if count > PARAMETERS_MAX:",
        "if False:",
        ("tests/service/api/test_limits.py::test_too_many_parameters",),
    ),
    Mutant(
        "F1.5 backtracking",
        "matching a filter takes exponential time",
        "service/features/events/filters.py",
        "re2.compile(text, _OPTIONS)",
        "re.compile(text)",
        ("tests/service/features/events/test_filters.py::test_matching_does_not_go_back",),
    ),
    Mutant(
        "F1.5 long filter",
        "a filter is compiled before its length is checked",
        "service/features/events/routes.py",
        "if not fits(event):",
        "if compile_filter(event.node_filter) and not fits(event):",
        ("tests/service/features/events/test_events_wire.py::test_a_long_filter_is_not_compiled",),
    ),
    Mutant(
        "F1.6 open files",
        "a node does not raise its limit of open files",
        "service/supervisor/node.py",
        "open_files.raise_limit()",
        "pass",
        ("tests/processes/test_many_connections.py",),
    ),
    Mutant(
        "F1.6 idle connections",
        "idle connections keep new clients out",
        "service/worker/timeouts.py",
        "if excess <= 0:",
        "if True:",
        (
            (
                "tests/service/worker/test_room.py"
                "::test_a_new_client_takes_the_place_of_the_longest_idle_one"
            ),
        ),
    ),
    Mutant(
        "F2.5 file modes",
        "other users can read new files",
        "service/process/file_modes.py",
        "os.umask(_OTHERS)",
        "os.umask(0o022)",  # also undoes the umask that the agent inherits from the command line
        ("tests/processes/test_private_files.py",),
    ),
    Mutant(
        "F2.6 values",
        "data inspect shows values without --values",
        "service/domain/redaction.py",
        "(values and name in VALUES)",
        "name in VALUES",
        ("tests/service/offline/test_secrets.py::test_inspection",),
    ),
    Mutant(
        "F2.6 secrets",
        "data inspect shows the secrets of tokens",
        "service/domain/redaction.py",
        "if name in SECRETS and value else",
        "if False else",
        ("tests/service/offline/test_secrets.py::test_inspection",),
    ),
    Mutant(
        "F2.8 plain text",
        "the client ignores CONSUL_HTTP_SSL",
        "client/kvorum/endpoint.py",
        "tls=wants_tls",
        "tls=False",
        ("tests/client/test_tls.py::test_a_token_is_never_sent_in_plain_text",),
    ),
    Mutant(
        "F3.3 older copy",
        "a node does not notice that it has lost acknowledged entries",
        "raft/core/startup.py",
        "if acknowledged > held:",
        "if acknowledged > held and False:",
        ("tests/raft/core/test_startup.py::test_a_follower_with_an_older_copy_stops",),
    ),
    Mutant(
        "F3.3 repair",
        "a node that has lost acknowledged entries is not repaired",
        "raft/errors.py",
        "class AcknowledgedDataLost(StorageCorrupt):",
        "class AcknowledgedDataLost(StorageFailed):",
        (
            (
                "tests/processes/test_damaged_disk.py"
                "::test_an_older_copy_of_the_whole_directory_is_repaired"
            ),
        ),
    ),
    Mutant(
        "F3.4 late transfer",
        "a late transfer request starts an election",
        "raft/core/follower.py",
        "if message.round and not state.has_heard_lately(message.round):",
        "if False:",
        (
            (
                "tests/raft/core/test_transfer.py"
                "::test_a_paused_target_ignores_an_earlier_call_to_campaign"
            ),
        ),
    ),
    Mutant(
        "F3.5 idle follower",
        "a follower stays in the state probe until the next write",
        "raft/core/leader.py",
        "PROBE and progress.match == state.log.last_index:",
        "PROBE and False:",
        (
            (
                "tests/raft/core/test_replication.py"
                "::test_an_idle_follower_is_replicated_to_again_after_a_reconnect"
            ),
        ),
    ),
    _SERVICE["lock-delay on a tick"]._replace(name="F4.1 lock delay"),
    Mutant(
        "core: earlier round",
        "responses to an earlier round of heartbeats confirm a read",
        "raft/core/leader.py",
        "min(message.round, state.reads.round)",
        "state.reads.round",
        ("tests/raft/core/test_linearizable.py::test_rd_01_an_earlier_round_confirms_nothing",),
    ),
    Mutant(
        "core: last index",
        "a follower acknowledges entries that the message has not verified",
        "raft/core/follower.py",
        "state.term, last_sent))",
        "state.term, log.last_index))",
        (
            (
                "tests/raft/core/test_replication.py"
                "::test_re_02_an_acknowledgement_covers_what_was_compared"
            ),
        ),
    ),
)


def main() -> int:
    """Run the tests of each fix without that fix."""
    return service.main(mutants=FIXES)
