"""The name, type, and help text of every metric in ``/metrics``.

Names follow Prometheus's "Metric and label naming" guide. ``make docs`` generates
``docs/reference/metrics.md`` from this module.
"""

PREFIX = "kvorum_"
GAUGE = "gauge"
COUNTER = "counter"
HISTOGRAM = "histogram"

METRICS = {
    "build_info": (GAUGE, "Always 1, labeled with the kvorum and Python versions."),
    "feature_level": (
        GAUGE,
        "The cluster's feature level, which increases once every node is upgraded.",
    ),
    "agent_up": (
        GAUGE,
        "1 if the node's agent is responding. If it isn't, most other metrics are absent.",
    ),
    "node_condition": (
        GAUGE,
        "1 for the node's current condition and 0 for the others. Only an `ok` node can be ready.",
    ),
    "repairs_total": (COUNTER, "Number of times this node has started repairing corrupt files."),
    "raft_has_leader": (GAUGE, "1 if this node has a known leader."),
    "raft_is_leader": (GAUGE, "1 if this node is the leader."),
    "raft_lease_held": (
        GAUGE,
        "1 if this node can serve reads without a quorum, as a sole voter or under a leader lease.",
    ),
    "raft_members": (GAUGE, "Number of members, including learners."),
    "raft_voters": (GAUGE, "Number of voting members."),
    "raft_spare_voters": (
        GAUGE,
        "Number of additional voter failures the cluster can survive. Negative without a quorum.",
    ),
    "peer_reachable": (GAUGE, "1 if the peer is reachable from this node."),
    "raft_peer_lag_entries": (
        GAUGE,
        "Follower replication lag, in log entries. Only reported by the leader.",
    ),
    "raft_peer_last_contact_seconds": (
        GAUGE,
        "Time since a follower's last message. Only reported by the leader.",
    ),
    "raft_term": (GAUGE, "Current Raft term, which increases with each election."),
    "raft_last_log_index": (GAUGE, "Index of the last entry in this node's log."),
    "raft_durable_index": (GAUGE, "Index of the last log entry synced to this node's disk."),
    "raft_commit_index": (GAUGE, "Index of the last entry that this node knows to be committed."),
    "raft_applied_index": (GAUGE, "Index of the last log entry applied on this node."),
    "raft_log_bytes": (GAUGE, "Total size of the entries in the Raft log."),
    "raft_uncommitted_bytes": (GAUGE, "Total size of the leader's uncommitted log entries."),
    "raft_proposal_duration_seconds": (
        HISTOGRAM,
        "Latency of a batch of writes, from proposal to result.",
    ),
    "raft_log_write_duration_seconds": (
        HISTOGRAM,
        "Latency of writing a batch of log entries to disk, including fsync.",
    ),
    "raft_apply_duration_seconds": (
        HISTOGRAM,
        "Latency of applying a batch of log entries to the database.",
    ),
    "raft_disk_slowest_seconds": (
        GAUGE,
        "Duration of the slowest log write since the node started.",
    ),
    "raft_disk_entries_total": (COUNTER, "Entries written to the Raft log."),
    "raft_lease_reads_total": (COUNTER, "Reads that the agent confirmed using the leader lease."),
    "raft_put_off_total": (
        COUNTER,
        "Checkpoints and snapshots that were postponed because the disk was full.",
    ),
    "waiting_proposals": (GAUGE, "Number of write batches waiting for a result."),
    "waiting_reads": (GAUGE, "Number of read batches waiting for confirmation from the leader."),
    "keys": (GAUGE, "Number of keys. For large databases, the count is cached for up to a minute."),
    "sessions": (GAUGE, "Number of sessions, refreshed along with the key count."),
    "state_bytes": (GAUGE, "Database size on disk, including the history."),
    "history_bytes": (GAUGE, "History size, as counted toward the retention limit."),
    "agent_memory_bytes": (GAUGE, "Resident memory of the agent process."),
    "worker_memory_bytes": (GAUGE, "Resident memory per web worker."),
    "clock_skewed_peers": (
        GAUGE,
        "Reachable members whose clocks differ from this node's by more than 10 seconds.",
    ),
    "background_tasks_failed": (
        GAUGE,
        "Background tasks that have stopped because of an unexpected error.",
    ),
    "data_free_bytes": (GAUGE, "Free space on the data directory's file system."),
    "certificate_expiry_timestamp_seconds": (
        GAUGE,
        (
            "Earliest expiration time of this node's certificates, including HTTPS and CA"
            " certificates."
        ),
    ),
    "commands_failed_total": (COUNTER, "Commands that failed to apply and were rolled back."),
    "commands_failed_last_index": (GAUGE, "Log index of the last command that failed to apply."),
    "state_differences_total": (
        COUNTER,
        "Consistency checks that found different data on two nodes.",
    ),
    "config_reloads_total": (COUNTER, "Successful configuration reloads."),
    "config_reload_failures_total": (COUNTER, "Failed configuration reloads."),
    "config_last_reload_successful": (
        GAUGE,
        "0 if the last configuration reload failed, and 1 otherwise.",
    ),
    "config_last_reload_success_timestamp_seconds": (
        GAUGE,
        "Time of the last successful reload, or of startup if there hasn't been one.",
    ),
    "http_requests_total": (
        COUNTER,
        "HTTP requests served, by web worker, method, and status code.",
    ),
    "http_request_duration_seconds": (
        HISTOGRAM,
        "HTTP request latency, excluding blocking queries.",
    ),
    "response_cache_hits_total": (
        COUNTER,
        "GET requests served from the in-process response cache, per web worker.",
    ),
    "agent_log_lines_dropped_total": (
        COUNTER,
        "Agent log lines dropped because they couldn't be written to stderr.",
    ),
    "worker_log_lines_dropped_total": (
        COUNTER,
        "Web worker log lines dropped because they couldn't be written to stderr.",
    ),
    "client_processes_current": (
        GAUGE,
        "Application processes reporting to this node that have the latest revision.",
    ),
    "client_processes_behind": (
        GAUGE,
        "Application processes reporting to this node that don't have the latest revision.",
    ),
    "client_processes_rejected": (
        GAUGE,
        "Application processes reporting to this node that rejected the latest revision.",
    ),
    "client_processes_lost": (
        GAUGE,
        "Application processes that crashed or stopped reporting to this node.",
    ),
    "client_processes_unhealthy": (
        GAUGE,
        "Application processes reporting to this node that are failing their health check.",
    ),
    "client_reports_refused_total": (
        COUNTER,
        "Instance status reports rejected because this node was at capacity.",
    ),
    "rollouts_active": (GAUGE, "Number of rollouts in the canary phase or confirmation period."),
    "rollout_last_withdrawn_timestamp_seconds": (
        GAUGE,
        "Time when a rollout was last aborted, excluding drills, or 0 if none has been.",
    ),
    "rollout_last_unconfirmed_timestamp_seconds": (
        GAUGE,
        "Time when a rollout last ended unconfirmed, or 0 if none has.",
    ),
    "last_emergency_timestamp_seconds": (
        GAUGE,
        "Time of the last emergency change or repair on a protected prefix.",
    ),
    "backup_age_seconds": (
        GAUGE,
        (
            "Time since the last successful backup, or the first attempt if none has succeeded."
            " Absent if backups are disabled."
        ),
    ),
    "backup_interval_seconds": (
        GAUGE,
        "Value of the `backup_every` setting. Absent if backups are disabled.",
    ),
    "backup_failures_total": (
        COUNTER,
        "Failed backups across the cluster. Absent if backups are disabled.",
    ),
    "redis_up": (GAUGE, "1 if the Redis cache is available. Absent unless `redis_url` is set."),
    "redis_hits_total": (COUNTER, "Redis cache hits for `?cached` reads, per web worker."),
    "redis_misses_total": (COUNTER, "Redis cache misses for `?cached` reads, per web worker."),
    "redis_bypasses_total": (
        COUNTER,
        "Reads that bypassed the Redis cache because it was failing, slow, or busy.",
    ),
    "ui_watched": (
        GAUGE,
        "1 while this node is collecting live data for a web UI open on any node.",
    ),
    "blocking_queries": (
        GAUGE,
        "Number of open blocking queries and watch streams, per web worker.",
    ),
}
