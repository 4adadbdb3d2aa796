"""Tests for the alerting rules (using promtool) and the dashboard.

Each case overrides some of a healthy cluster's series and lists the alerts that fire within 40
minutes. Series use promtool's notation with one sample per minute: ``1x9 0x30`` is ten 1s followed
by 0s.
"""

import re
import subprocess
from pathlib import Path

import pytest
import yaml

from service.api.monitoring.metric_names import METRICS
from tests.support.prometheus import ALERTS, MISSING, REASON, dashboard_queries, rules

DOCS = Path(__file__).parents[2] / "docs"
DAY = 86_400
WRITES = "raft_log_write_duration_seconds_bucket"
WITHDRAWN = "rollout_last_withdrawn_timestamp_seconds"
UNCONFIRMED = "rollout_last_unconfirmed_timestamp_seconds"
EXPIRY = "certificate_expiry_timestamp_seconds"
GONE = "stale"

Series = dict[str, str]
"""Maps ``"NODE METRIC [LABEL]"`` to the series values."""

NODE = {
    "up": "1x40",
    "agent_up": "1x40",
    "raft_has_leader": "1x40",
    "raft_is_leader": "0x40",
    "raft_voters": "3x40",
    "raft_spare_voters": "1x40",
    "raft_commit_index": "100+100x40",
    "raft_applied_index": "100+100x40",
    f'{WRITES} le="0.1"': "0+100x40",
    f'{WRITES} le="1.0"': "0+100x40",
    f'{WRITES} le="+Inf"': "0+100x40",
    "data_free_bytes": "1e9x40",
    "state_bytes": "1e6x40",
    EXPIRY: f"{15 * DAY}x40",
    "backup_age_seconds": "1200+60x40",
    "backup_interval_seconds": "3600x40",
    "client_processes_rejected": "0x40",
    "client_processes_unhealthy": "0x40",
    WITHDRAWN: "0x40",
    UNCONFIRMED: "0x40",
    "config_last_reload_successful": "1x40",
    "commands_failed_total": "0x40",
    "state_differences_total": "0x40",
}


def each(metric: str, values: str, nodes: str = "n1 n2 n3") -> Series:
    """The same series at several nodes."""
    return {f"{node} {metric}": values for node in nodes.split()}


def down(node: str, first: int = 5, minutes: int = 40) -> Series:
    """Return the series for a follower that's temporarily down."""
    gap = f"1x{first - 1} 0x{minutes - 1} 1x40"
    series = {
        f"{node} {name}": f"{values.rpartition('x')[0]}x{first - 1} {GONE}"
        + f" _x{minutes - 1} {values}" * ("+" not in values)
        for name, values in NODE.items()
    }
    return series | {f"{node} up": gap} | each(f'peer_reachable peer="{node}"', gap, "n1 n2")


def absent(*nodes: str) -> Series:
    """Return overrides that remove the given nodes."""
    return {f"{node} {name}": "" for node in nodes for name in NODE}


HEALTHY = {f"{node} {name}": values for node in ("n1", "n2", "n3") for name, values in NODE.items()}
HEALTHY |= {"n1 raft_is_leader": "1x40", 'n1 peer_reachable peer="n3"': "1x40"}
LEADERLESS = each("raft_has_leader", "1x4 0x35") | {"n1 raft_is_leader": "1x4 0x35"}

CASES: dict[str, tuple[Series, list[str]]] = {
    "a healthy cluster": ({}, []),
    "a cluster of one node": (
        absent("n2", "n3") | {"n1 raft_voters": "1x40", "n1 raft_spare_voters": "0x40"},
        [],
    ),
    "one voter and two learners": (
        each("raft_voters", "1x40") | each("raft_spare_voters", "0x40"),
        [],
    ),
    "a slow rolling restart": (
        down("n3", 5, 9) | each("raft_spare_voters", "1x4 0x8 1x30", "n1 n2"),
        [],
    ),
    "an election": (
        each("raft_has_leader", "1x4 0 1x35") | {"n1 raft_is_leader": "1x4 0 1x35"},
        [],
    ),
    "a node catches up": ({'n3 node_condition condition="ok"': "0x8 1x30"}, []),
    "a node stays unready": (
        {'n3 node_condition condition="ok"': "0x40"},
        ['NodeNotReady instance="n3"'],
    ),
    "a data directory is deleted": (
        {'n3 node_condition condition="data-deleted"': "0x4 1x35"},
        ['DataAtRisk instance="n3",condition="data-deleted"'],
    ),
    "no leader": (LEADERLESS, ["NoLeader"]),
    "a follower is cut off for a moment": ({"n3 raft_has_leader": "1x4 0x4 1x30"}, []),
    "all nodes are down": (down("n1") | down("n2") | down("n3"), ["NoLeader"]),
    "the cluster was uninstalled": (
        down("n1") | down("n2") | down("n3") | each("up", f"1x4 {GONE}"),
        [],
    ),
    "a voter is down": (
        down("n3") | each("raft_spare_voters", "1x4 0x35", "n1 n2"),
        ["NoSpareVoter", 'NodeDown peer="n3"'],
    ),
    "a learner is down": (down("n3"), ['NodeDown peer="n3"']),
    "a removed node still runs": (
        {
            "n3 raft_has_leader": "0x40",
            "n3 raft_spare_voters": "0x40",
            "n3 raft_applied_index": "1x40",
            'n3 peer_reachable peer="n1"': "0x40",
            "n3 backup_age_seconds": "99999x40",
        },
        [],
    ),
    "a follower stands still": (
        {"n2 raft_applied_index": "100x40"},
        ['FollowerLagging instance="n2"'],
    ),
    "a follower is seconds behind": ({"n2 raft_applied_index": "50+100x40"}, []),
    "a new node catches up": ({"n2 raft_applied_index": "0x4 600+100x35"}, []),
    "nothing is written": (
        each("raft_commit_index", "7x40") | each("raft_applied_index", "7x40"),
        [],
    ),
    "a slow disk": ({f'n2 {WRITES} le="0.1"': "0+80x40"}, ['DiskSlow instance="n2"']),
    "a few slow writes": ({f'n2 {WRITES} le="0.1"': "0+95x40"}, []),
    "no room for a snapshot": ({"n2 state_bytes": "4e8x40"}, ['DiskAlmostFull instance="n2"']),
    "a full disk and no state": (
        {"n2 state_bytes": "", "n2 data_free_bytes": "0x40"},
        ['DiskAlmostFull instance="n2"'],
    ),
    "a snapshot is sent": ({"n1 data_free_bytes": "1e9x4 1e8x2 1e9x35"}, []),
    "certificates expire": (each(EXPIRY, f"{13 * DAY}x40"), ["CertificateExpiring"]),
    "no TLS": (each(EXPIRY, ""), []),
    "backups fail": (each("backup_age_seconds", "7200+60x40"), ["BackupOld"]),
    "daily backups": (
        each("backup_age_seconds", "80000+60x40") | each("backup_interval_seconds", f"{DAY}x40"),
        [],
    ),
    "backups are off": (each("backup_age_seconds", "") | each("backup_interval_seconds", ""), []),
    "settings are rejected": (each("client_processes_rejected", "2x40"), ["SettingsRejected"]),
    "a bad value is reverted soon": (each("client_processes_rejected", "0 2x3 0x35"), []),
    "a rollout is withdrawn": (each(WITHDRAWN, "0x4 290x35"), ["RolloutWithdrawn"]),
    "a start after an old withdrawal": (each(WITHDRAWN, "_x20 0 60x20"), []),
    "a rollout is unconfirmed": (each(UNCONFIRMED, "0x4 290x35"), ["RolloutUnconfirmed"]),
    "an emergency": (each("last_emergency_timestamp_seconds", "0x4 290x35"), ["EmergencyChange"]),
    "a process stays unhealthy": (
        {"n2 client_processes_unhealthy": "1x40"},
        ["InstancesUnhealthy"],
    ),
    "a health check flaps": ({"n2 client_processes_unhealthy": "0 1x3 0x35"}, []),
    "a reload is refused": (
        {"n2 config_last_reload_successful": "1 0x39"},
        ['ReloadRefused instance="n2"'],
    ),
    "a clock is wrong": (each("clock_skewed_peers", "0 1x39"), ["ClockSkew"]),
    "a clock is corrected quickly": (each("clock_skewed_peers", "0 1x3 0x35"), []),
    "a task fails": ({"n2 background_tasks_failed": "0 1x39"}, ['TaskFailed instance="n2"']),
    "a command fails": (each("commands_failed_total", "0x4 1x35"), ["CommandFailed"]),
    "a restart after an old failure": (each("commands_failed_total", "1x4 0x35"), []),
    "states differ": ({"n1 state_differences_total": "0x4 1x35"}, ["StatesDiffer"]),
}


def inputs(series: Series, cluster: str) -> list[dict[str, str]]:
    """The series of a cluster, for promtool."""
    found = []
    for key, values in series.items():
        node, name, *more = key.split()
        labels = ",".join([cluster, f'instance="{node}"', *more])
        metric = name if name == "up" else f"kvorum_{name}"
        found += [{"series": f"{metric}{{{labels}}}", "values": values}] * bool(values)
    return found


def scenario(name: str, cluster: str) -> dict[str, object]:
    """Build a promtool case, adding a healthy cluster in the same job and an unrelated down
    target.
    """
    changes, alerts = CASES[name]
    expected = [
        ",".join([f'alertname="Kvorum{alert}"', cluster, *more])
        for alert, *more in map(str.split, alerts)
    ]
    fired = 'max without (alertstate, severity) (max_over_time(ALERTS{alertstate="firing"}[1h]))'
    samples = [{"labels": f"{{{labels}}}", "value": 1} for labels in expected]
    return {
        "name": name,
        "interval": "1m",
        "input_series": [
            *inputs(HEALTHY | changes, cluster),
            *inputs(HEALTHY, 'job="kvorum",namespace="healthy"'),
            *inputs({"db up": "0x40"}, 'job="stranger"'),
        ],
        "promql_expr_test": [{"expr": fired, "eval_time": "40m", "exp_samples": samples}],
    }


@pytest.mark.slow
@pytest.mark.skipif(MISSING, reason=REASON)
@pytest.mark.parametrize("cluster", ['job="kvorum"', 'job="kvorum",namespace="shop"'])
def test_each_scenario_fires_its_expected_alerts_and_no_others(
    cluster: str, tmp_path: Path
) -> None:
    tests = {"rule_files": [str(ALERTS)], "tests": [scenario(name, cluster) for name in CASES]}
    (tmp_path / "tests.yaml").write_text(yaml.dump(tests, Dumper=yaml.CSafeDumper))
    command = ["promtool", "test", "rules", "tests.yaml"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_every_alert_rule_has_a_test_scenario_in_which_it_fires() -> None:
    """The healthy cluster scenario covers the negative case."""
    fired = {f"Kvorum{alert.split()[0]}" for _, alerts in CASES.values() for alert in alerts}
    assert fired == {rule["alert"] for rule in rules()}


def test_each_alert_links_to_an_existing_runbook_section() -> None:
    """The operations guide has the section, and the list of alerts has the same link."""
    listed = (DOCS / "operations/monitoring.md").read_text()
    for rule in rules():
        url = rule["annotations"]["runbook_url"]
        page, _, anchor = url.partition("#")
        titles = re.findall(r"^#+ (.*)", (DOCS.parent / page).read_text(), re.MULTILINE)
        assert anchor in {
            re.sub(r"[^\w -]", "", title).lower().replace(" ", "-") for title in titles
        }
        assert f"[`{rule['alert']}`]({url.removeprefix('docs/operations/')})" in listed


def test_alerts_and_dashboards_query_only_existing_metrics() -> None:
    """An alert on a metric that does not exist would never fire."""
    queries = [*(rule["expr"] for rule in rules()), *dashboard_queries("a")]
    named = re.findall(r"kvorum_(\w+)", " ".join(queries))
    assert {name.removesuffix("_bucket") for name in named} - METRICS.keys() == set()
