"""Tests for upgrades and failures in a three-node cluster with the default chart values."""

import json
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.support.containers import ClusterError, run
from tests.support.kubernetes import NODES, TOOL, Release, Writer, needs_tool, wait_for

pytestmark = [pytest.mark.kubernetes, pytest.mark.timeout(900)]


@pytest.fixture(scope="module")
def writer(release: Release) -> Writer:
    """Install the chart and start a background writer."""
    release.helm("install")
    return Writer(release)


@contextmanager
def drained(release: Release, machine: str) -> Iterator[None]:
    """Drain a machine, and uncordon it after the block. Only our nodes are evicted."""
    if release.kubectl(f"get node {machine} --output jsonpath={{.spec.unschedulable}}"):
        pytest.skip(f"someone has cordoned {machine}")
    try:
        release.kubectl(f"drain {machine} --pod-selector test={release.namespace} --timeout 300s")
        yield
    finally:
        release.kubectl(f"uncordon {machine}")


def machines(release: Release) -> dict[str, str]:
    """The machine of each node."""
    return {name: pod["spec"]["nodeName"] for name, pod in release.pods().items()}


def leader(release: Release) -> str:
    """The name of the leader."""
    return str(next(member["name"] for member in release.members() if member["leader"]))


def test_the_installed_chart_requires_a_token_and_serves_https(
    release: Release, writer: Writer
) -> None:
    """The chart's own test passes, and the HTTPS certificate covers the Service name."""
    release.run("helm", "test", "kvorum")
    with pytest.raises(ClusterError, match="Forbidden"):
        release.get("kvorum-0:8500", "/v1/kv/load/new/0")
    https = f"--addr https://kvorum.{release.namespace}.svc:8501"
    trust = "env KVORUM_CACERT=/secrets/tls/ca.crt"
    release.kubectl(f"exec kvorum-0 -- {trust} kvorum kv put greeting hello {https}")
    if TOOL:
        assert len(set(machines(release).values())) == 3
    writer.check()


@pytest.mark.usefixtures("writer")
def test_a_bad_rollout_is_withdrawn(release: Release) -> None:
    """The commands of the README start the shop. No instance ever uses the bad value."""
    release.follow("Let pods log in")
    release.follow("Connect an application")
    shops = release.kubectl("get pods --selector app=shop --output jsonpath={..metadata.name}")
    wait_for(
        lambda: all(map(release.kvorum("instances shop/prod/").count, shops.split())),
        "all instances report",
    )
    with pytest.raises(ClusterError, match=r"(?s)exited with 15.*aborted.*between 0 and 50"):
        release.follow("Try a canary rollout")
    pages = [json.loads(release.get(f"{shop}:8000", "/")) for shop in shops.split()]
    assert [page["cents"]["tea"] for page in pages] == [400] * 3
    release.kubectl("delete deployment shop")


def test_no_write_fails_during_an_upgrade(release: Release, writer: Writer) -> None:
    with writer.without_failures():
        release.helm("upgrade", {"image.tag": f"{release.values['image.tag']}-next"})
    images = {pod["spec"]["containers"][0]["image"] for pod in release.pods().values()}
    assert images == {f"{release.image}-next"}


def test_no_write_fails_while_machines_are_drained(release: Release, writer: Writer) -> None:
    places = machines(release)
    if len(set(places.values())) < len(places):
        pytest.skip("needs a machine for each node")
    for pod in places:
        before = release.containers()[pod]
        with writer.without_failures():
            with drained(release, machines(release)[pod]):
                writer.wait_for_writes()
            release.wait_until_converged()
        assert release.containers()[pod] != before


@needs_tool
def test_evictions_and_upgrades_are_refused_while_a_pod_is_down(
    release: Release, writer: Writer
) -> None:
    """The PodDisruptionBudget blocks a second eviction, and the Job blocks an upgrade."""
    places = machines(release)
    with writer.without_failures():
        with drained(release, places["kvorum-0"]):
            eviction = {"apiVersion": "policy/v1", "kind": "Eviction"}
            url = f"/api/v1/namespaces/{release.namespace}/pods/kvorum-1/eviction"
            body = json.dumps(eviction | {"metadata": {"name": "kvorum-1"}})
            with pytest.raises(ClusterError, match="disruption budget"):
                release.kubectl(f"create --raw {url} --filename -", body)
            with pytest.raises(ClusterError, match="pre-upgrade"):
                release.helm("upgrade", {"settings.log_level": "debug"})
            assert "not ready: kvorum-0" in release.kubectl("logs job/kvorum-prepare")
        release.wait_until_converged()


def test_a_bad_upgrade_is_rolled_back(release: Release, writer: Writer) -> None:
    """An unknown setting is rejected. An invalid value only takes down the last pod."""
    upgrade = ("helm", "upgrade", "kvorum", release.chart, "--reset-then-reuse-values")
    with writer.without_failures():
        with pytest.raises(ClusterError, match="pre-upgrade"):
            release.run(*upgrade, "--set=settings.log_levl=debug")
        assert "log_levl: no such setting" in release.kubectl("logs job/kvorum-prepare")
        release.run(
            *upgrade, "--set=settings.log_level=info,settings.log_levl=null"
        )  # the last revision may have failed
        release.wait_until_converged()
        release.run(*upgrade, "--set=settings.log_level=loud")
        wait_for(lambda: "loud" in release.kubectl("describe pod kvorum-2"), "the error")
        wait_for(lambda: "invalid settings" in release.kubectl("logs kvorum-2"), "a crash")
        release.run("helm", "rollback", "kvorum", "--wait")
        release.wait_until_converged()


def test_cluster_returns_after_all_pods_are_deleted(release: Release, writer: Writer) -> None:
    """All nodes return with new addresses."""
    release.kubectl(f"delete pods --selector {NODES}")
    release.wait_until_converged()
    writer.check()


@needs_tool
@pytest.mark.parametrize(("fault", "repair"), [("stop", "start"), ("cut", "heal")])
def test_writes_continue_if_the_leaders_machine_fails(
    release: Release, writer: Writer, fault: str, repair: str
) -> None:
    """The machine loses power or network connectivity for long enough that Kubernetes notices."""
    places = machines(release)
    victim = next(pod for pod in places if places[pod] != writer.machine)
    other = next(pod for pod in places if pod != victim)
    wait_for(
        lambda: leader(release) == victim or release.kvorum(f"member transfer {victim}"),
        f"{victim} leads",
    )
    run([TOOL, fault, places[victim]], 300)
    try:
        wait_for(
            lambda: any(
                member["leader"] and member["name"] != victim for member in release.members(other)
            ),
            "another leader",
        )
        writer.wait_for_writes()
        release.kubectl(f"wait pod/{victim} --for condition=Ready=false --timeout 300s")
        writer.wait_for_writes()
    finally:
        run([TOOL, repair, places[victim]], 300)
    release.wait_until_converged()
    writer.check()


def test_reinstalling_keeps_secrets_and_data(release: Release, writer: Writer) -> None:
    """The Secrets and the volumes outlast the release, and all nodes have the same state."""
    names = ("kvorum-token", "kvorum-tls", "kvorum-authority")
    before = [release.secret(name) for name in names]
    release.follow("Uninstall")
    wait_for(lambda: not release.pods(), "the pods end")
    release.helm("install")
    assert [release.secret(name) for name in names] == before
    writer.check()
    release.kvorum("check")
