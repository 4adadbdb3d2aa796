"""Bugs that ``chaos --plant NAME`` injects to prove that each check can fail."""

from typing import NamedTuple

from tests.support.containers import TOP
from tests.tools.chaos.record import Guarantee


class Bug(NamedTuple):
    """A bug, defined as a source code replacement.

    :ivar sentence: a description for the report.
    :ivar path: the file to patch. Its only occurrence of ``before`` is replaced with ``after``.
    :ivar faults: the comma-separated fault types that expose the bug.
    """

    name: str
    promise: Guarantee
    sentence: str
    path: str
    before: str
    after: str
    faults: str

    def source(self) -> str:
        """Return the patched file's contents."""
        return (TOP / self.path).read_text().replace(self.before, self.after)


BUGS: tuple[Bug, ...] = (
    # Keys and transactions
    Bug(
        "stale-read",
        Guarantee.LINEARIZABLE,
        "A node without a leader serves reads from its local state.",
        "service/api/reads/required_index.py",
        "if freshness.fresh:",
        "if freshness.fresh and self._backend.node_state.leader_known:",
        "minority",
    ),
    Bug(
        "kept-listing",
        Guarantee.LINEARIZABLE,
        "Deleting a key doesn't invalidate cached listings of its prefix.",
        "service/agent/worker_requests.py",
        "watermarks_to_advance(changed))",
        # A deleted key only advances its own watermark, and not those of its parent prefixes.
        "[*map(__import__('service').ipc.watermarks._key_watermark, changed.keys),"
        " *watermarks_to_advance(changed._replace(keys=["
        "key for key in changed.keys if __import__('service.store.reader').store.reader"
        ".Reader(self._machine._data_dir).get(key).row]))])",
        "kill",
    ),
    Bug(
        "half-transaction",
        Guarantee.LINEARIZABLE,
        "A transaction whose condition fails keeps its earlier writes.",
        "service/domain/txn.py",
        "return Outcome(failures, [], [])\n    return",
        "return Outcome(failures, [], workspace.effects)\n    return",
        "kill",
    ),
    Bug(
        "own-clock",
        Guarantee.EQUAL,
        "Each node takes the time of a deletion from its own clock, not from the log.",
        "service/store/apply/kv.py",
        "transaction.delete(index, stamp_ms, command.key)",
        'transaction.delete(index, __import__("time").time_ns() // 10**6, command.key)',
        "kill",
    ),
    # Acknowledged writes, watch and history
    Bug(
        "no-majority",
        Guarantee.ONCE,
        "The leader commits an entry as soon as its own disk has it.",
        "raft/core/replication.py",
        "min(state.quorum_value(match_index), state.log.last_index)",
        "min(match_index(state.node_id), state.log.last_index)",
        "minority",
    ),
    Bug(
        "applied-twice",
        Guarantee.ONCE,
        "The cluster forgets an Idempotency-Key at the next write.",
        "service/store/apply/idempotency.py",
        "index - command.entries_max, command.bytes_max)\n    known",
        "index, command.bytes_max)\n    known",
        "pause",
    ),
    Bug(
        "reused-as-new",
        Guarantee.ONCE,
        "The leader acknowledges a reused Idempotency-Key early, as if the key were new.",
        "service/agent/early_results.py",
        "return idempotency.unused(connection, keys)",
        "return set(keys)",
        "kill",
    ),
    Bug(
        "watch-gap",
        Guarantee.WATCH,
        "A resumed watch starts at the current index instead of its last event.",
        "service/features/history/routes/watch.py",
        '"HTTP_LAST_EVENT_ID"',
        '"LAST_EVENT_ID"',
        "kill",
    ),
    Bug(
        "wrong-author",
        Guarantee.HISTORY,
        "The history gives every write in a batch the first write's author and reason.",
        "service/features/history/recording.py",
        "[origin_of(entry[2]) for entry in entries]",
        "[origin_of(command) for entry in entries]",
        "kill",
    ),
    # Locks and expiry
    Bug(
        "short-delay",
        Guarantee.LOCKS,
        "A lock delay is converted to the wrong unit, and so ends too early.",
        "service/agent/tasks/lock_delays.py",
        "applied_ns + min(duration_ns, DELAY_NS_MAX)",
        "applied_ns + min(duration_ns, DELAY_NS_MAX) // 1000",
        "kill",
    ),
    Bug(
        "whole-seconds",
        Guarantee.EXPIRY,
        "The search for expired keys compares whole seconds instead of milliseconds.",
        "service/features/ttl/rows.py",
        "WHERE at_ms <= ?",
        "WHERE at_ms / 1000 <= ? / 1000",
        "kill",
    ),
    # Live settings and rollouts
    Bug(
        "half-change",
        Guarantee.SETTINGS,
        "A watch event only includes the first changed key.",
        "service/features/history/web/events.py",
        "documents.part(part, ",
        "documents.part(part._replace(differences=part.differences[:1]), ",
        "kill",
    ),
    Bug(
        "withdrawal-writes",
        Guarantee.ROLLOUTS,
        "An aborted rollout writes its canary values.",
        "service/features/rollouts/apply.py",
        "    if state != WITHDRAWN or not rollout.written:\n",
        "    if state != WITHDRAWN or not rollout.written:\n"
        "        keys = [] if rollout.written else rows.candidate(transaction.open(), rollout.id)\n"
        "        _write(transaction, index, stamp_ms, rollout.prefix, keys)\n",
        "kill",
    ),
    Bug(
        "no-first-bake",
        Guarantee.TURNOVER,
        "The first canary passes as soon as it's healthy, without baking.",
        "service/features/rollouts/evaluation/stages.py",
        "first.was_healthy_after(baked_at)",
        "first.was_healthy_after(first.changed_at)",
        "kill",
    ),
    Bug(
        "leaving-passes",
        Guarantee.TURNOVER,
        "A first canary that shuts down counts as baked.",
        "service/features/rollouts/evaluation/stages.py",
        "return Pending(Wait(WaitKind.REPLACEMENT, group=group.name))",
        "self._groups.mark(group.id, GroupState.BAKED)",
        "kill",
    ),
    # Protected prefixes, gates and sidecars
    Bug(
        "unguarded-ttl",
        Guarantee.PROTECTION,
        "Protection rules ignore writes with a TTL.",
        "service/domain/effects.py",
        "return self.protected_name(command.command)",
        "return None",
        "kill",
    ),
    Bug(
        "open-gate",
        Guarantee.GATES,
        "A gate with too little data counts as passed.",
        "service/features/rollouts/evaluation/gates.py",
        "verdict.passed is not None and ",
        "verdict.passed is None or ",
        "kill",
    ),
    Bug(
        "mixed-answer",
        Guarantee.SIDECARS,
        "A sidecar serves one key's old value until the application has fetched a change.",
        "client/kvorum/cli/sidecar/served_keys.py",
        "            keys = self._keys\n",
        "            keys = self._keys | dict(sorted(self._fetched.items())[:1])\n",
        "kill",
    ),
    Bug(
        "kept-candidate",
        Guarantee.SIDECARS,
        "A sidecar doesn't restore its files after an aborted rollout.",
        "client/kvorum/cli/sidecar/runner.py",
        "self._program.reconcile(stored)",
        "self._program.reconcile(left)",
        "kill",
    ),
    # The cache
    Bug(
        "early-hit",
        Guarantee.CACHED,
        "A cached read does not wait for the writes that its node has acknowledged.",
        "service/agent/worker_requests.py",
        "self.lease.publish_settled_index(0)",
        "pass",
        "older-redis",
    ),
    # Stale reads
    Bug(
        "empty-node",
        Guarantee.STALE,
        "A node with an empty disk serves stale reads before it has caught up.",
        "service/api/reads/queries.py",
        "(state := self._backend.node_state).is_missing_data:",
        "False:",
        "deleted-data",
    ),
    # Login
    Bug(
        "silent-logout",
        Guarantee.LOGINS,
        "Logging out doesn't invalidate the web workers' token caches.",
        "service/features/login/apply.py",
        "    record_change(transaction, index, {TOKENS})\n    return True\n",
        "    return True\n",
        "kill",
    ),
    # Liveness and recovery
    Bug(
        "impatient-candidate",
        Guarantee.LIVENESS,
        "A candidate that times out withdraws, so it ignores the votes from slow disks.",
        "raft/core/elections.py",
        "    abstains = state.tick_count <",
        "    if state.role is Role.CANDIDATE:\n"
        "        become_follower(state, state.term, None, reason)\n"
        "    abstains = state.tick_count <",
        "slow-failover",
    ),
    Bug(
        "endless-wait",
        Guarantee.RECOVERY,
        "After a full disk, a node waits for 16 TiB of free space instead of 16 MiB.",
        "service/agent/integrity/full_disk.py",
        "REQUIRED_FREE_BYTES = 16 * MIB",
        "REQUIRED_FREE_BYTES = 16 * MIB * MIB",
        "full-disk",
    ),
)
