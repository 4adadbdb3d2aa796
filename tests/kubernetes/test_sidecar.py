"""The example of a pod with a native sidecar, beside an image without Python."""

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.containers import TOP, ClusterError, nginx_image, run
from tests.support.kubernetes import LOAD, RELEASED_IMAGE, Release, wait_for

pytestmark = [pytest.mark.kubernetes, pytest.mark.timeout(900), pytest.mark.full_form]
EXAMPLE = TOP / "examples" / "sidecar"


@pytest.fixture(scope="module", autouse=True)
def _pods(release: Release) -> Iterator[None]:
    """Start one node, and three pods whose token may only read their prefix."""
    release.helm("install", {"replicas": 1})
    files = json.dumps({path.name: path.read_text() for path in (EXAMPLE / "nginx").iterdir()})
    release.kubectl(
        "exec -i kvorum-0 -- kvorum kv import - --format json --prefix edge/nginx/", files
    )
    release.let_read("nginx", "edge/")
    with nginx_image() as nginx:
        run([*LOAD, nginx], 600)
        text = (EXAMPLE / "kubernetes.yaml").read_text().replace("nginx:stable", nginx)
        release.kubectl("apply --filename -", text.replace(RELEASED_IMAGE, release.image))
        release.kubectl("rollout status deployment/nginx")
        yield


def roll_out(release: Release, site: str) -> None:
    """Roll out a new ``site.conf``. Raise :class:`ClusterError` unless the rollout is done."""
    release.kvorum(f"apply --prefix edge/nginx/ --set 'site.conf={site}' --steps 1 --bake 3s --yes")


def pages(release: Release) -> list[str]:
    """Return what the nginx of each pod responds."""
    names = release.kubectl("get pods -l app=nginx -o jsonpath={.items[*].metadata.name}")
    return [release.get(f"{name}:8080", "/") for name in names.split()]


def test_good_change_passes_while_the_deployment_is_scaled_down(release: Release) -> None:
    """The pod that leaves is no failure, and the others serve the change."""
    with ThreadPoolExecutor() as pool:
        rollout = pool.submit(roll_out, release, 'return 200 "Sale";')
        wait_for("the start", lambda: rollout.done() or "edge/" in str(release.ask("/v1/rollouts")))
        release.kubectl("scale deployment/nginx --replicas 2")
        rollout.result()
    wait_for("two pods with the change", lambda: pages(release) == ["Sale", "Sale"])


def test_bad_change_stops_at_one_pod(release: Release) -> None:
    """That pod returns to the stored keys."""
    before = pages(release)
    with pytest.raises(ClusterError, match=r"(?s)ended with 15.*The other .* never saw the change"):
        roll_out(release, "return 500;")
    wait_for("the old pages", lambda: pages(release) == before)
