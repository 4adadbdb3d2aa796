"""Tests that rollouts distinguish liveness failures from deploys, although both send SIGTERM."""

import json
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
import yaml

from tests.support.containers import ClusterError
from tests.support.kubernetes import Release, wait_for

pytestmark = [pytest.mark.kubernetes, pytest.mark.timeout(900)]

PROGRAM = """
import dataclasses, http.server, threading, kvorum

@dataclasses.dataclass
class Shop:
    mode: str

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        if settings.current.mode == "hang":
            threading.Event().wait()
        self.send_response(200)
        self.end_headers()

settings = kvorum.settings(Shop, prefix="shop/")
settings.health_check(lambda: True)
kvorum.register()
http.server.HTTPServer(("", 8000), Handler).serve_forever()
"""
"""A single-process service whose health check doesn't detect hanging requests."""


@pytest.fixture(scope="module", autouse=True)
def _pods(release: Release) -> None:
    """Start one node, and the example's three pods with this program and a liveness probe."""
    release.helm("install", {"replicas": 1})
    release.kvorum("kv put shop/mode old")
    release.grant_read("shop", "shop/")
    release.kubectl("create serviceaccount shop")
    release.kubectl("create configmap shop-code --from-file shop.py=/dev/stdin", PROGRAM)
    example = release.directory / "examples" / "kubernetes.yaml"
    deployment = next(yaml.safe_load_all(example.read_text()))
    pod = deployment["spec"]["template"]["spec"]
    pod["terminationGracePeriodSeconds"] = 3
    container = pod["containers"][0]
    container["command"] = ["python", "shop.py"]
    container["livenessProbe"] = container["readinessProbe"] | {"timeoutSeconds": 3}
    container["startupProbe"] = {
        "tcpSocket": {"port": "http"},
        "periodSeconds": 1,
        "failureThreshold": 120,
    }
    release.kubectl("apply --filename -", json.dumps(deployment))
    release.kubectl("rollout status deployment/shop")


def roll_out(release: Release, mode: str, bake: str) -> None:
    """Raise :class:`ClusterError` unless the rollout is done."""
    release.kvorum(f"apply --prefix shop/ --set mode={mode} --steps 1 --bake {bake} --yes")


def restarts(release: Release) -> dict[str, int]:
    """Return how often the container of each pod was restarted."""
    pods = json.loads(release.kubectl("get pods --selector app=shop --output json"))["items"]
    return {
        pod["metadata"]["name"]: pod["status"]["containerStatuses"][0]["restartCount"]
        for pod in pods
        if "deletionTimestamp" not in pod["metadata"]
    }


def instances(release: Release) -> Any:
    """Return the instances that the cluster knows."""
    return release.ask("/v1/clients?prefix=shop/")["Clients"]


def test_good_change_passes_during_a_rolling_restart(release: Release) -> None:
    """Every pod is replaced during the rollout, including the first canary."""
    before = restarts(release)
    with ThreadPoolExecutor() as pool:
        rollout = pool.submit(roll_out, release, "new", "30s")
        wait_for(
            lambda: rollout.done() or any(row["Rollout"] for row in instances(release)), "the trial"
        )
        release.kubectl("rollout restart deployment/shop")
        release.kubectl("rollout status deployment/shop")
        rollout.result()
    assert before.keys().isdisjoint(restarts(release))
    assert [row["State"] for row in instances(release)] == ["current"] * 3


def test_change_that_fails_a_liveness_probe_is_withdrawn(release: Release) -> None:
    """The same pod tries the change three times, and the others never restart."""
    with pytest.raises(
        ClusterError, match=r"(?s)exited with 15.*was stopped 3 times.*never received"
    ):
        roll_out(release, "hang", "1m")
    assert sum(count > 0 for count in restarts(release).values()) == 1
