"""Runs a real Prometheus server to test the alerting rules and dashboard queries."""

import json
import math
import shutil
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Any

import requests
import yaml

from tests.support.cluster import REQUEST_SECONDS, Node, free_ports
from tests.support.polling import wait_until

FILES = Path(__file__).resolve().parents[2] / "docker/helm/kvorum/files"
ALERTS = FILES / "alerts.yaml"
MISSING = not (shutil.which("prometheus") and shutil.which("promtool"))
REASON = "needs prometheus and promtool (apt-get install prometheus)"


def rules() -> list[dict[str, Any]]:
    """All alerting rules."""
    return [
        rule for group in yaml.safe_load(ALERTS.read_text())["groups"] for rule in group["rules"]
    ]


def dashboard_queries(job: str, namespace: str = "") -> list[str]:
    """Return all panel and variable queries, with Grafana's variables substituted."""
    dashboard = json.loads((FILES / "dashboard.json").read_text())
    queries = [
        target["expr"] for panel in dashboard["panels"] for target in panel.get("targets", ())
    ]
    queries += [
        variable["query"].removeprefix("label_values(").rpartition(",")[0]
        for variable in dashboard["templating"]["list"]
        if variable["type"] == "query"
    ]
    for name, value in {"$job": job, "$namespace": namespace, "$__rate_interval": "1m"}.items():
        queries = [query.replace(name, value) for query in queries]
    return queries


class Prometheus:
    """The HTTP API of a running Prometheus."""

    def __init__(self, url: str) -> None:
        self.url = url

    def query(self, expression: str) -> list[dict[str, str]]:
        """Run an instant query, and return the labels of each series that isn't NaN."""
        found = self._get("query", query=expression)["result"]
        return [series["metric"] for series in found if not math.isnan(float(series["value"][1]))]

    def firing(self, name: str) -> list[dict[str, Any]]:
        """Return a rule's currently firing alerts, with their labels and annotations."""
        alerts = self._get("alerts")["alerts"]
        return [a for a in alerts if (a["labels"]["alertname"], a["state"]) == (name, "firing")]

    def ever_fired(self) -> set[tuple[str, str]]:
        """Return ``(job, alert name)`` for every alert that has fired since startup."""
        found = self.query('max_over_time(ALERTS{alertstate="firing"}[1d])')
        return {(labels["job"], labels["alertname"]) for labels in found}

    def rules_work(self) -> bool:
        """Return whether every rule's last evaluation succeeded."""
        groups = self._get("rules")["groups"]
        return {rule["health"] for group in groups for rule in group["rules"]} == {"ok"}

    def _get(self, path: str, **query: str) -> Any:
        response = requests.get(f"{self.url}/api/v1/{path}", query, timeout=REQUEST_SECONDS)
        assert response.status_code != 400, f"{query}: {response.text}"
        response.raise_for_status()
        return response.json()["data"]


def scraping(
    directory: Path, clusters: Sequence[tuple[Mapping[str, str], Sequence[Node]]], faster: int
) -> AbstractContextManager[Prometheus]:
    """Run Prometheus with kvorum's alerting rules during a ``with`` block.

    :param clusters: ``(labels, nodes)`` for each cluster to scrape.
    :param faster: the factor by which to shorten each rule's ``for`` duration.
    """
    shortened = [
        rule | {"for": f"{int(rule.get('for', '0m').removesuffix('m')) * 60_000 // faster}ms"}
        for rule in rules()
    ]
    targets = [
        {"targets": [node.url.removeprefix("http://")], "labels": {**labels, "instance": node.name}}
        for labels, nodes in clusters
        for node in nodes
    ]
    return evaluating(directory, shortened, targets)


@contextmanager
def evaluating(
    directory: Path, all_rules: list[Any], targets: Sequence[Any] = ()
) -> Iterator[Prometheus]:
    """Run Prometheus with any rules and targets during a ``with`` block."""
    config = {
        "global": {"scrape_interval": "2s", "evaluation_interval": "1s"},
        "rule_files": ["rules.yaml"],
        "scrape_configs": [{"job_name": "all", "static_configs": list(targets)}],
    }
    (directory / "rules.yaml").write_text(
        yaml.dump({"groups": [{"name": "a", "rules": all_rules}]})
    )
    (directory / "prometheus.yml").write_text(yaml.dump(config))
    address = f"127.0.0.1:{free_ports(1)[0]}"
    command = [
        "prometheus",
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=prometheus",
        f"--web.listen-address={address}",
    ]
    with (
        (directory / "prometheus.log").open("wb") as log,
        subprocess.Popen(command, cwd=directory, stdout=log, stderr=log) as process,
    ):
        try:
            prometheus = Prometheus(f"http://{address}")
            wait_until(prometheus.rules_work, "Prometheus evaluates the rules")
            yield prometheus
        finally:
            process.kill()
