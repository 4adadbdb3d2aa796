"""Runs the documented remedies for ``kubectl scale`` and for a lost quorum."""

import pytest

from tests.support.containers import TOP, ClusterError
from tests.support.kubernetes import CHART, Release, Writer, wait_for
from tests.support.terminal import shell_blocks

pytestmark = [pytest.mark.kubernetes, pytest.mark.timeout(900)]

RECOVER, RECREATE, FINISH = shell_blocks(
    TOP / "docs/operations/recovery.md", "Recover a Kubernetes cluster"
)


@pytest.fixture(scope="module")
def writer(release: Release) -> Writer:
    """Install five nodes and start a background writer."""
    release.helm("install", {"replicas": 5})
    return Writer(release)


def wait_for_diagnosis(release: Release, lost: int) -> None:
    """Wait until kvorum-1 reports that ``lost`` pods are running without their data."""

    def is_diagnosed() -> bool:
        status = release.shell("kubectl exec kvorum-1 -- kvorum status 2>&1 || true")
        return status.count("lost its data") >= lost and "network" not in status

    wait_for(is_diagnosed, "the survivor reports the lost volumes")


def test_helm_scales_down_after_undoing_kubectl_scale(release: Release, writer: Writer) -> None:
    """Helm 4 has to take back ownership of the replica count."""
    release.kubectl("scale statefulset kvorum --replicas 3")
    wait_for(lambda: len(release.pods()) == 3, "three pods")
    (remedy,) = shell_blocks(CHART / "README.md", "Undo kubectl scale")
    if release.run("helm", "version", "--short").startswith("v3"):
        remedy = remedy.replace(" --force-conflicts", "")
    release.shell(remedy)
    release.wait_until_converged()
    release.helm("upgrade", {"replicas": 3})
    writer.check()


def test_one_surviving_volume_recovers_the_cluster(release: Release, writer: Writer) -> None:
    """Naming the wrong pod loses nothing, and old volumes don't prevent scaling up afterward."""
    release.helm("upgrade", {"replicas": 3})
    written = set(writer.lines("ok"))
    assert written <= set(release.ask("/v1/kv/load/?keys&consistent", "kvorum-1"))
    release.kubectl("delete pvc data-kvorum-0 data-kvorum-2 --wait=false")
    release.kubectl("delete pod writer kvorum-0 kvorum-2")
    wait_for_diagnosis(release, 2)
    with pytest.raises(ClusterError, match="choose a node that still has its data"):
        release.shell(RECOVER, SURVIVOR="kvorum-0")
    release.shell(RECREATE)
    wait_for_diagnosis(release, 2)

    release.shell(RECOVER, SURVIVOR="kvorum-1")
    release.shell(RECREATE)
    release.shell(FINISH)
    release.wait_until_converged()
    release.helm("upgrade", {"replicas": 5})
    for pod in release.pods():
        assert written <= set(release.ask("/v1/kv/load/?keys&consistent", pod))


@pytest.mark.usefixtures("writer")
def test_two_surviving_volumes_out_of_five_recover_the_cluster(release: Release) -> None:
    """The recipe for one survivor fails safely, and works with the documented changes."""
    release.helm("upgrade", {"replicas": 5})
    release.kubectl("delete pod writer --ignore-not-found")
    release.kvorum("kv put load/last intact")
    written = release.ask("/v1/kv/load/?keys&consistent", "kvorum-1")
    release.kubectl("delete pvc data-kvorum-0 data-kvorum-2 data-kvorum-4 --wait=false")
    release.kubectl("delete pod kvorum-0 kvorum-2 kvorum-4")
    wait_for_diagnosis(release, 3)
    with pytest.raises(ClusterError, match=r"newer writes \(kvorum-3"):
        release.shell(RECOVER, SURVIVOR="kvorum-1")
    release.shell(RECREATE)
    wait_for_diagnosis(release, 3)

    recipe = RECOVER.replace('delete pod "$SURVIVOR"', 'delete pod "$SURVIVOR" kvorum-3')
    release.shell(recipe.replace("--yes", "--assume-fenced --yes"), SURVIVOR="kvorum-1")
    release.shell(RECREATE)
    wait_for(lambda: release.ask("/v1/kv/load/last", "kvorum-1"), "the survivor serves reads")
    release.kubectl("delete pvc data-kvorum-3 --wait=false")
    release.kubectl("delete pod kvorum-3")
    release.shell(FINISH)
    release.wait_until_converged()
    for pod in release.pods():
        assert set(written) <= set(release.ask("/v1/kv/load/?keys&consistent", pod))
