"""Tests for resizing a cluster by changing ``replicas``."""

import uuid

import pytest

from tests.support.containers import ClusterError
from tests.support.kubernetes import Release, Writer

pytestmark = [pytest.mark.kubernetes, pytest.mark.timeout(900)]


@pytest.fixture(scope="module")
def writer(release: Release) -> Writer:
    """Install a single node and start a background writer."""
    release.helm("install", {"replicas": 1})
    return Writer(release)


def test_resizing_restarts_no_pod_and_fails_no_write(release: Release, writer: Writer) -> None:
    """Scaling up a second time reuses old volumes."""
    for replicas in (3, 5, 3, 5):
        before = release.containers()
        with writer.without_failures():
            release.helm("upgrade", {"replicas": replicas})
        after = release.containers()
        assert {name for name in before.keys() & after if before[name] != after[name]} == set()


def test_wiped_first_pod_forms_no_second_cluster(release: Release, writer: Writer) -> None:
    """This is the pod that originally bootstrapped the cluster."""
    release.lose_volumes("kvorum-0")
    writer.check()


@pytest.mark.usefixtures("writer")
def test_scaling_down_removes_no_pod_if_the_prepare_job_fails(release: Release) -> None:
    """The Job is given an invalid token."""
    before = release.containers()
    release.kubectl(f"create secret generic wrong --from-literal token={uuid.uuid4()}")
    with pytest.raises(ClusterError, match="pre-upgrade"):
        release.helm("upgrade", {"replicas": 3, "token.existingSecret": "wrong"})
    assert "returned 403" in release.kubectl("logs job/kvorum-prepare")
    release.wait_until_converged()
    assert release.containers() == before


def test_helm_rollback_to_a_single_replica_fails_no_write(release: Release, writer: Writer) -> None:
    """The first revision had a single node."""
    with writer.without_failures():
        release.run("helm", "rollback", "kvorum", "1", "--wait")
        release.values["replicas"] = 1
        release.wait_until_converged()
