"""Check that faults in a real cluster trigger the expected Prometheus alerts.

Uses the Helm chart's rules with shorter `for` durations. Also checks that every dashboard query
returns data, and that a rolling restart, a learner, and a separate single-node cluster cause no
alerts. Run this as root, because it mounts a small file system.
"""

import argparse
import tempfile
from base64 import b64encode
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import timedelta
from pathlib import Path

import requests

from service.certificates.authority import Authority
from service.certificates.node_dir import delete_key, ensure_certificate
from tests.support.cluster import RELAXED_TIMEOUTS, REQUEST_SECONDS, Cluster, Node, running
from tests.support.live_shop import ACL, MANAGEMENT, Shop
from tests.support.polling import wait_until
from tests.support.prometheus import MISSING, REASON, Prometheus, dashboard_queries, scraping
from tests.support.small_disk import fill_all_but, small_disk

JOB = "kvorum"
ALERT_SECONDS = 180.0
TOKEN = {"X-Consul-Token": MANAGEMENT}


class Drill:
    """Injects faults and checks which alerts fire.

    :param strict: whether unexpected alerts fail the test. On an overloaded machine, scrape
        timeouts can legitimately trigger the shortened rules.
    """

    def __init__(
        self, cluster: Cluster, shop: Shop, prometheus: Prometheus, *, strict: bool
    ) -> None:
        self.cluster = cluster
        self.shop = shop
        self.prometheus = prometheus
        self._strict = strict
        self._expected: set[str] = set()

    def check_silence(self) -> None:
        """Fail if an unexpected alert has fired."""
        allowed = self._expected | (
            set() if self._strict else {"NoLeader", "NoSpareVoter", "NodeDown", "DiskSlow"}
        )
        false = self.prometheus.ever_fired() - {(JOB, f"Kvorum{name}") for name in allowed}
        assert not false, f"false alarms: {sorted(false)}"

    @contextmanager
    def expecting(self, *names: str) -> Iterator[None]:
        """Assert that the block triggers each of the given alerts exactly once."""
        full_names = [f"Kvorum{name}" for name in names]
        wait_until(lambda: not any(map(self.prometheus.firing, full_names)), f"no {names} fires")
        self.check_silence()
        self._expected.update(names)
        yield
        for name in full_names:
            alert = self._only_alert(name)
            summary = alert["annotations"]["summary"]
            assert "<" not in summary, summary  # an error in the template, or a missing value
            print(f"{name}: {summary}", flush=True)
        self.check_silence()

    def _only_alert(self, name: str) -> dict[str, dict[str, str]]:
        def only() -> object:
            alerts = self.prometheus.firing(name)
            return len(alerts) == 1 and alerts[0]

        return dict(wait_until(only, f"{name} fires once", ALERT_SECONDS))

    def check_dashboard(self) -> None:
        """Check that every query returns data under load, and that totals cover all workers."""
        url = f"{self.shop.node.url}/v1/kv/other"
        for _ in range(20):
            requests.options(url, timeout=REQUEST_SECONDS)
        queries = [
            *dashboard_queries(JOB),
            'sum(kvorum_http_requests_total{method="OPTIONS"}) == 20',
            f'count(kvorum_worker_memory_bytes{{job="{JOB}", instance="n1"}} > 1e7) == 2',
            f'min(kvorum_keys{{job="{JOB}"}}) == 2',
            f'min(kvorum_history_bytes{{job="{JOB}"}}) > 0',
        ]

        def has_data(query: str) -> bool:
            if self.prometheus.query(query):
                return True
            requests.put(url, "v", headers=TOKEN, timeout=REQUEST_SECONDS)
            return False

        for query in queries:
            wait_until(lambda query=query: has_data(query), f"{query} returns data")
        print(f"{len(dashboard_queries(JOB))} dashboard queries returned data", flush=True)

    def restart_one_by_one(self) -> None:
        """Check that a rolling restart triggers no alerts."""
        for node in self.cluster.nodes:
            node.terminate()
            node.start()
            self.cluster.wait_ready()
            spare = f'min(kvorum_raft_spare_voters{{job="{JOB}"}}) == 1'
            wait_until(lambda spare=spare: self.prometheus.query(spare), "a voter is spare")
        self.check_silence()
        print("no alerts fired during a rolling restart", flush=True)

    def break_settings(self) -> None:
        """Roll out a value that the application rejects, and then write it directly."""
        shop = self.shop
        shop.start(MANAGEMENT)
        shop.listed(State="current")
        with self.expecting("RolloutWithdrawn"):
            keys = [{"Key": f"{shop.prefix}pool_size", "New": b64encode(b"33").decode()}]
            request = {"Prefix": shop.prefix, "Keys": keys, "Steps": ["1"], "Bake": "1h"}
            wait_until(lambda: _post(shop.node, "/v1/rollouts", request), "a rollout starts")
        with self.expecting("SettingsRejected"):
            _write(shop, b"33")

    def neglect(self) -> None:
        """Install a one-week certificate, break the backup destination, and misspell a setting."""
        directory = self.cluster.directory
        first = self.cluster.nodes[0]
        with self.expecting("CertificateExpiring", "BackupOld", "ReloadRefused"):
            place = directory / "tls" / first.name
            delete_key(place)
            ensure_certificate(Authority.load(place.parent), first.name, place, timedelta(days=7))
            (directory / "a-file").touch()
            _configure(directory, f'backup_to = "{directory}/a-file/backups"\nbackup_every = "1s"')
            for node in self.cluster.nodes:
                _reload(node).raise_for_status()
            _configure(directory, "backup_evry = 1")
            assert not _reload(first).ok

    def kill_voters(self) -> None:
        """Kill two of the three voters, one after the other."""
        with self.expecting("NodeDown", "NoSpareVoter"):
            self.cluster.nodes[2].kill()
        with self.expecting("NoLeader"):
            self.cluster.nodes[1].kill()


def _post(node: Node, path: str, body: object) -> requests.Response:
    return requests.post(node.url + path, json=body, headers=TOKEN, timeout=REQUEST_SECONDS)


def _write(shop: Shop, pool_size: bytes) -> None:
    url = f"{shop.node.url}/v1/kv/{shop.prefix}pool_size"
    wait_until(lambda: requests.put(url, pool_size, headers=TOKEN, timeout=REQUEST_SECONDS), url)


def _reload(node: Node) -> requests.Response:
    return requests.put(f"{node.url}/v1/agent/reload", headers=TOKEN, timeout=REQUEST_SECONDS)


def _configure(directory: Path, text: str) -> None:
    (directory / "settings.toml").write_text(text)


def run(directory: Path, *, quick: bool) -> None:
    """Inject each fault and check its alerts.

    :param quick: skip the learner, second cluster, restarts, and full disk.
    :raises AssertionError: on a missing or unexpected alert, or a query with no data.
    """
    _configure(directory, f'backup_to = "{directory}/backups"')
    settings = {"KVORUM_CONFIG_FILE": str(directory / "settings.toml"), **RELAXED_TIMEOUTS, **ACL}
    cluster = Cluster(directory, 3, settings | {"KVORUM_ACL_DEFAULT_POLICY": "deny"})
    first, _, third = cluster.nodes
    first.environ["KVORUM_WORKERS"] = "2"
    clusters = [({"job": JOB}, cluster.nodes)]
    with ExitStack() as stack:
        if not quick:
            stack.enter_context(small_disk(third.data_dir, 340))
            (directory / "alone").mkdir()
            alone = stack.enter_context(running(directory / "alone", 1))
            clusters.append(({"job": "alone", "namespace": "test"}, alone.nodes))
        stack.callback(cluster.kill_all)
        cluster.start_all()
        if not quick:
            _add_learner(cluster)
        shop = Shop(first, directory, stack)
        _write(shop, b"1")
        prometheus = stack.enter_context(scraping(directory, clusters, 600 if quick else 15))
        drill = Drill(cluster, shop, prometheus, strict=not quick)
        drill.check_dashboard()
        if not quick:
            drill.restart_one_by_one()
            with drill.expecting("DiskAlmostFull"):
                fill_all_but(third.data_dir, 200)
        drill.break_settings()
        drill.neglect()
        drill.kill_voters()
        assert prometheus.rules_work()


def _add_learner(cluster: Cluster) -> None:
    first = cluster.nodes[0]
    learner = cluster.new_joining_node("n4", first.peer, KVORUM_JOIN_AS="by-hand")
    learner.start()
    member = {"name": learner.name, "address": learner.peer, "voter": False}
    wait_until(lambda: _post(first, "/v1/cluster/members", member), "the learner is added")
    cluster.wait_ready()


def main() -> str | None:
    """Run the full test, which takes about five minutes."""
    argparse.ArgumentParser(description=__doc__).parse_args()
    if MISSING:
        return REASON
    with tempfile.TemporaryDirectory() as directory:
        run(Path(directory), quick=False)
    print("no unexpected alerts fired")
    return None
