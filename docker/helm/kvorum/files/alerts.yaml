# Prometheus alerting rules. To install them, see docs/operations/monitoring.md.
#
# Nodes are grouped into clusters by their `job` label and, if present, `namespace`.
# Runbook URLs are relative to the repository root. The rules are tested in tests/monitoring.
groups:
  - name: kvorum
    rules:
      # The first two lines select every cluster, even one whose nodes are all down.
      - alert: KvorumNoLeader
        expr: |
          group by (namespace, job) (up)
            and on (namespace, job) last_over_time(kvorum_agent_up[1w])
            unless on (namespace, job) kvorum_raft_has_leader == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The cluster {{ $labels.job }} has no leader, or Prometheus can't reach any of its nodes.
          runbook_url: docs/operations/troubleshooting.md#no-cluster-leader

      # Wait long enough for a rolling restart to finish. Single-voter clusters are exempt.
      - alert: KvorumNoSpareVoter
        expr: |
          group by (namespace, job) (
            kvorum_raft_spare_voters == 0 and kvorum_raft_voters > 1 and kvorum_raft_is_leader == 1
          )
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: The cluster {{ $labels.job }} will lose quorum if one more voter fails.
          runbook_url: docs/operations/troubleshooting.md#no-spare-voter

      # Use the leader's view, which includes deleted pods that Prometheus no longer scrapes.
      - alert: KvorumNodeDown
        expr: |
          group by (namespace, job, peer) (
            kvorum_peer_reachable == 0 and ignoring (peer) kvorum_raft_is_leader == 1
          )
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The leader of {{ $labels.job }} can't reach {{ $labels.peer }}.
          runbook_url: docs/operations/troubleshooting.md#a-node-is-down

      - alert: KvorumNodeNotReady
        expr: group without (condition) (kvorum_node_condition{condition="ok"} == 0)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The node {{ $labels.instance }} is running but not ready. Check /readyz for the reason.
          runbook_url: docs/operations/monitoring.md#node-conditions

      - alert: KvorumDataAtRisk
        expr: kvorum_node_condition{condition=~"data-deleted|diverged"} == 1
        labels:
          severity: critical
        annotations:
          summary: The node {{ $labels.instance }} may hold the last copy of some data. Don't restart or wipe it.
          runbook_url: docs/operations/monitoring.md#node-conditions

      # Measure lag in time, because no entry count suits both busy and quiet clusters.
      - alert: KvorumFollowerLagging
        expr: |
          (kvorum_raft_applied_index and kvorum_raft_has_leader == 1)
            < on (namespace, job) group_left ()
          max by (namespace, job) (
            kvorum_raft_commit_index offset 1m and kvorum_raft_is_leader offset 1m == 1
          )
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is more than a minute behind the cluster {{ $labels.job }}."
          runbook_url: docs/operations/troubleshooting.md#a-follower-is-lagging

      - alert: KvorumDiskSlow
        expr: |
          histogram_quantile(0.9, rate(kvorum_raft_log_write_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: p90 disk write latency on {{ $labels.instance }} is above 100 ms.
          runbook_url: docs/operations/troubleshooting.md#slow-writes-or-a-slow-disk

      # Sending or receiving a snapshot requires free space of twice the state size.
      - alert: KvorumDiskAlmostFull
        expr: |
          kvorum_data_free_bytes < 2 * kvorum_state_bytes + 256 * 2^20
            or kvorum_data_free_bytes < 256 * 2^20
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: The data disk on {{ $labels.instance }} has only {{ $value | humanize1024 }}B free.
          runbook_url: docs/operations/recovery.md#disk-full

      - alert: KvorumCertificateExpiring
        expr: |
          min by (namespace, job) (kvorum_certificate_expiry_timestamp_seconds) - time() < 14 * 86400
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: A certificate in {{ $labels.job }} expires in {{ $value | humanizeDuration }}.
          runbook_url: docs/operations/tls.md#a-certificate-expires-soon

      # Take the minimum age, because a partitioned node doesn't know about newer backups.
      - alert: KvorumBackupOld
        expr: |
          min by (namespace, job) (kvorum_backup_age_seconds)
            > 2 * max by (namespace, job) (kvorum_backup_interval_seconds)
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The cluster {{ $labels.job }} hasn't been backed up for {{ $value | humanizeDuration }}.
          runbook_url: docs/operations/backups.md#troubleshoot-failed-backups

      - alert: KvorumSettingsRejected
        expr: |
          sum by (namespace, job) (kvorum_client_processes_rejected) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} application process(es) rejected their settings from {{ $labels.job }}."
          runbook_url: docs/operations/troubleshooting.md#instances-reject-their-settings

      - alert: KvorumInstancesUnhealthy
        expr: |
          sum by (namespace, job) (kvorum_client_processes_unhealthy) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} application process(es) using {{ $labels.job }} are failing health checks."
          runbook_url: docs/operations/troubleshooting.md#unhealthy-instances

      # The timestamp is replicated, so restarting a node doesn't fire the alert again.
      - alert: KvorumRolloutWithdrawn
        expr: |
          time() - max by (namespace, job) (kvorum_rollout_last_withdrawn_timestamp_seconds > 0) < 15 * 60
        labels:
          severity: warning
        annotations:
          summary: A rollout in {{ $labels.job }} was aborted.
          runbook_url: docs/operations/troubleshooting.md#a-rollout-was-aborted

      - alert: KvorumRolloutUnconfirmed
        expr: |
          time() - max by (namespace, job) (kvorum_rollout_last_unconfirmed_timestamp_seconds > 0) < 15 * 60
        labels:
          severity: warning
        annotations:
          summary: A rollout in {{ $labels.job }} was promoted, but couldn't be confirmed as healthy.
          runbook_url: docs/operations/troubleshooting.md#a-rollout-is-unconfirmed

      - alert: KvorumEmergencyChange
        expr: |
          time() - max by (namespace, job) (kvorum_last_emergency_timestamp_seconds > 0) < 15 * 60
        labels:
          severity: warning
        annotations:
          summary: Someone made an emergency change or started a repair on a protected prefix in {{ $labels.job }}.
          runbook_url: docs/operations/troubleshooting.md#someone-made-an-emergency-change

      - alert: KvorumReloadRefused
        expr: |
          kvorum_config_last_reload_successful == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} failed to reload its config file and may not be able to restart."
          runbook_url: docs/operations/nodes.md#reload-the-server-configuration

      - alert: KvorumClockSkew
        expr: |
          group by (namespace, job) (kvorum_clock_skewed_peers > 0)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The clocks of the nodes in {{ $labels.job }} differ by more than 10 seconds.
          runbook_url: docs/operations/troubleshooting.md#clock-skew

      - alert: KvorumTaskFailed
        expr: |
          kvorum_background_tasks_failed > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A background task on {{ $labels.instance }} has stopped. Save the node's log and restart the node.
          runbook_url: docs/operations/troubleshooting.md#a-background-task-failed

      - alert: KvorumCommandFailed
        expr: |
          group by (namespace, job) (increase(kvorum_commands_failed_total[1h]) > 0)
        labels:
          severity: warning
        annotations:
          summary: The cluster {{ $labels.job }} could not apply a command.
          runbook_url: docs/operations/recovery.md#a-command-failed-to-apply

      - alert: KvorumStatesDiffer
        expr: |
          group by (namespace, job) (increase(kvorum_state_differences_total[1h]) > 0)
        labels:
          severity: critical
        annotations:
          summary: Replicas in {{ $labels.job }} have diverged.
          runbook_url: docs/operations/recovery.md#check-that-replicas-match
