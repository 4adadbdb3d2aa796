"""The nginx recipe for Kubernetes works as printed, under traffic."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.containers import NGINX_DOWNLOAD_SITE, TOP, ClusterError, nginx_image, run
from tests.support.kubernetes import LOAD, Release, traffic, wait_for
from tests.support.terminal import shell_blocks

pytestmark = [pytest.mark.kubernetes, pytest.mark.timeout(900)]
SERVICE_CLIENT = "new=http://nginx:8080/"


@pytest.fixture(scope="module", autouse=True)
def _pods(release: Release) -> None:
    """Start one node, and three pods whose token may only read their prefix."""
    release.helm("install", {"replicas": 1})
    release.grant_read("nginx", "edge/nginx/")
    with nginx_image() as image:
        run([*LOAD, image], 600)
    release.use_images("sidecar/kubernetes.yaml", {"nginx:stable": image})
    (release.directory / "examples/sidecar/nginx/site.conf").write_text(NGINX_DOWNLOAD_SITE)
    (function,) = shell_blocks(TOP / "docs/guides/kubernetes.md", "Before you start")
    (recipe,) = shell_blocks(TOP / "docs/guides/sidecar-recipes.md", "nginx on Kubernetes")
    release.shell(function + recipe)


@pytest.fixture(autouse=True)
def _healthy(release: Release) -> None:
    release.wait_until_healthy("edge/nginx/", len(release.addresses("nginx")))


def roll_out(release: Release, site: str) -> None:
    """Roll out a new ``site.conf``. Raise :class:`ClusterError` unless the rollout is done."""
    release.kvorum(f"apply --prefix edge/nginx/ --set 'site.conf={site}' --yes")


def pages(release: Release) -> list[str]:
    """Return the page that each pod serves."""
    return [release.get(f"{pod}:8080", "/") for pod in release.addresses("nginx")]


def test_good_change_interrupts_no_requests_or_downloads(release: Release) -> None:
    """A download from each pod stays open for the whole rollout."""
    downloads = []
    for pod, address in release.addresses("nginx").items():
        release.kubectl(f"exec {pod} --container sidecar -- truncate -s 10G /run/nginx/download")
        downloads.append(f"download=http://{address}:8080/download")
    with traffic(release, SERVICE_CLIENT, *downloads) as failed:
        roll_out(release, 'return 200 "New";')
    assert not failed
    assert pages(release) == ["New"] * 3


def test_typo_is_rejected_without_failed_requests(release: Release) -> None:
    """A typo can't be written directly, and the canary rejects it in a rollout."""
    with pytest.raises(ClusterError, match="is protected"):
        release.kvorum("kv put edge/nginx/site.conf 'retrun 200;'")
    with (
        traffic(release, SERVICE_CLIENT) as failed,
        pytest.raises(ClusterError, match=r"(?s)exited with 15.*--reload"),
    ):
        roll_out(release, "retrun 200;")
    assert not failed


def test_good_change_passes_while_the_deployment_is_scaled_down(release: Release) -> None:
    """The terminated pod doesn't count as a failure."""
    with traffic(release, SERVICE_CLIENT) as failed, ThreadPoolExecutor() as pool:
        rollout = pool.submit(roll_out, release, 'return 200 "Sale";')
        wait_for(lambda: rollout.done() or "Sale" in pages(release), "a canary")
        release.kubectl("scale deployment/nginx --replicas 2")
        rollout.result()
        wait_for(lambda: pages(release) == ["Sale", "Sale"], "two pods with the change")
    assert not failed


def test_bad_change_stops_at_one_pod(release: Release) -> None:
    """The canary goes back to the stored values."""
    before = pages(release)
    with pytest.raises(
        ClusterError, match=r"(?s)exited with 15.*The other .* never received the change"
    ):
        roll_out(release, "return 500;")
    wait_for(lambda: pages(release) == before, "the old pages")
