"""Upgrading a cluster that the previous release installed with the chart's default values."""

import os

import pytest

from tests.support.containers import run
from tests.support.kubernetes import LOAD, NODES, Release, Writer, wait_for

PREVIOUS = os.environ.get("KUBE_PREVIOUS_IMAGE", "")

pytestmark = [
    pytest.mark.kubernetes,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(not PREVIOUS, reason="needs KUBE_PREVIOUS_IMAGE"),
]


def test_an_upgraded_cluster_restarts_and_accepts_new_nodes(release: Release) -> None:
    """The chart's ACL settings are stricter than the mode, which must not make any pod unready."""
    current = {name: release.values[name] for name in ("image.repository", "image.tag")}
    repository, _, tag = PREVIOUS.rpartition(":")
    run([*LOAD, PREVIOUS], 600)
    release.helm("install", {"image.repository": repository, "image.tag": tag})
    release.kvorum("acl enable --default-policy allow")
    writer = Writer(release)

    with writer.without_failures():
        release.helm("upgrade", current)

    release.kubectl(f"delete pods --selector {NODES}")
    release.wait_until_converged()
    writer.check()

    with writer.without_failures():
        release.helm("upgrade", {"replicas": 5})
    wait_for(lambda: "are healthy" in release.kvorum("status"), "the status has no warnings")
