"""The Kubernetes application guide works as printed, with a Node.js image that has no Python."""

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial

import pytest

from tests.support.containers import TOP, ClusterError, minimal_image, run
from tests.support.kubernetes import LOAD, Release, traffic, wait_for
from tests.support.terminal import shell_blocks

pytestmark = [pytest.mark.kubernetes, pytest.mark.timeout(900)]
GUIDE = TOP / "docs/guides/kubernetes.md"
APP = "storefront"
PREFIX = "storefront/prod/"
SERVICE_CLIENTS = ["new=http://storefront:8080/", "pooled=http://storefront:8080/"]


def run_script(release: Release, script: str) -> str:
    """Run commands with the guide's ``kvorum`` shell function."""
    (function,) = shell_blocks(GUIDE, "Before you start")
    return release.shell(function + script)


def follow(release: Release, heading: str, block: int = 0) -> str:
    """Run a block of commands from the guide."""
    return run_script(release, shell_blocks(GUIDE, heading)[block])


@pytest.fixture(scope="module", autouse=True)
def _application(release: Release) -> Iterator[None]:
    release.helm("install", {"replicas": 1})
    release.follow("Let pods log in")
    with minimal_image("node") as image:
        run([*LOAD, image], 600)
    release.use_images("sidecar/node/kubernetes.yaml", {"node:24-slim": image})
    follow(release, "2. Store and protect the configuration")
    follow(release, "3. Grant read access")
    follow(release, "4. Deploy the application")
    yield
    follow(release, "Clean up")


@pytest.fixture(autouse=True)
def _healthy(release: Release) -> None:
    release.wait_until_healthy(PREFIX, 3)


def pages(release: Release) -> list[str]:
    """Return the page that each pod serves."""
    return [release.get(f"{pod}:8080", "/") for pod in release.addresses(APP)]


def pod_clients(release: Release, kind: str) -> list[str]:
    """Return one client for each pod, bypassing the Service."""
    return [f"{kind}=http://{address}:8080/" for address in release.addresses(APP).values()]


def test_direct_write_is_rejected(release: Release) -> None:
    """The guide protects the prefix."""
    with pytest.raises(ClusterError, match="is protected"):
        release.kvorum(f"kv put {PREFIX}config.json typo")


def test_good_change_fails_no_requests(release: Release) -> None:
    """A long-lived connection to each pod also stays open."""
    with traffic(release, *SERVICE_CLIENTS, *pod_clients(release, "keep-alive")) as failed:
        follow(release, "5. Roll out a change")
    assert not failed
    assert pages(release) == ["Sale: mugs are $12.00\n"] * 3


def test_good_change_fails_no_requests_during_a_rolling_restart(release: Release) -> None:
    """The rollout completes even though every pod is replaced, including the canary."""
    old_pods = release.addresses(APP)
    (change,) = shell_blocks(GUIDE, "5. Roll out a change")
    with traffic(release, *SERVICE_CLIENTS) as failed, ThreadPoolExecutor() as pool:
        rollout = pool.submit(run_script, release, change.replace("Sale", "New"))
        wait_for(lambda: rollout.done() or "New" in str(pages(release)), "a canary")
        release.kubectl("rollout restart deployment/storefront")
        wait_for(lambda: old_pods.keys().isdisjoint(release.addresses(APP)), "the old pods exit")
        rollout.result()
    assert not failed
    assert pages(release) == ["New: mugs are $12.00\n"] * 3


@pytest.mark.parametrize(
    ("block", "cause", "failing_pods"),
    [(0, "--validate", 0), (1, "500", 1)],
    ids=["syntax error", "harmful value"],
)
def test_bad_change_stops_at_one_pod(
    release: Release, block: int, cause: str, failing_pods: int
) -> None:
    """At most the canary fails requests, and it goes back to the previous configuration."""
    before = pages(release)
    with traffic(release, *pod_clients(release, "new")) as failed:
        with pytest.raises(ClusterError, match=rf"(?s)exited with 15.*{cause}.*other 2 .*never"):
            follow(release, "6. Try two bad changes", block)
        wait_for(lambda: pages(release) == before, "the previous pages")
    assert len(failed) == failing_pods


def test_drill_is_caught(release: Release) -> None:
    """The drill exits with 0, and only one pod fails requests."""
    with traffic(release, *pod_clients(release, "new")) as failed:
        follow(release, "7. Run a drill")
    assert len(failed) == 1


def test_container_restart_is_reported(release: Release) -> None:
    """The sidecar notices when the application exits and Kubernetes restarts it."""
    pod = next(iter(release.addresses(APP)))

    def failures() -> int:
        return release.kubectl(f"logs {pod} --container sidecar").count("is unhealthy")

    before = failures()
    release.kubectl(f"exec {pod} --container app -- node --eval 'process.kill(1)'")
    wait_for(lambda: failures() > before, "the sidecar reports a failure")


@contextmanager
def outage(release: Release) -> Iterator[None]:
    """Stop kvorum for the duration of the block."""
    release.kubectl("scale statefulset/kvorum --replicas 0")
    try:
        wait_for(lambda: not release.pods(), "kvorum stops")
        yield
    finally:
        release.kubectl("scale statefulset/kvorum --replicas 1")


def test_sidecar_restarts_while_kvorum_is_unreachable(release: Release) -> None:
    """The sidecar starts from its disk cache."""
    pod = next(iter(release.addresses(APP)))
    status = "{.status.initContainerStatuses[0].restartCount}"
    restart_count = partial(release.kubectl, f"get pod {pod} --output jsonpath={status}")
    before = restart_count()
    with outage(release):
        release.kubectl(f"exec {pod} --container sidecar -- sh -c 'kill 1'")
        wait_for(lambda: restart_count() != before, "the restart")
        wait_for(
            lambda: "serving revision" in release.kubectl(f"logs {pod} --container sidecar"),
            "the sidecar loads its cache",
        )


def test_deploy_waits_while_kvorum_is_unreachable(release: Release) -> None:
    """The old pods keep serving, and the deploy finishes automatically after the outage."""
    old_pods = release.addresses(APP)

    def is_new_pod_retrying() -> bool:
        pods = json.loads(release.kubectl(f"get pods --selector app={APP} --output json"))["items"]
        return any(
            pod["status"]["phase"] == "Pending" and sidecar["restartCount"]
            for pod in pods
            for sidecar in pod["status"].get("initContainerStatuses", [])
        )

    with traffic(release, *SERVICE_CLIENTS) as failed:
        with outage(release):
            release.kubectl("rollout restart deployment/storefront")
            wait_for(is_new_pod_retrying, "the new pod's sidecar retries")
            assert old_pods.keys() < release.addresses(APP).keys()
        release.kubectl("rollout status deployment/storefront")
    assert not failed
