"""Tests that every node links incidents to the right suspected changes, even after a failover."""

import json
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from kvorum import Client
from kvorum.cli.main import run
from service.features.instances.suspects import DELAY_MS_MAX
from tests.support.cluster import Cluster
from tests.support.polling import wait_until
from tests.support.ui.shop import Api

pytestmark = [pytest.mark.processes, pytest.mark.timeout(900)]

PROGRAM = """
import dataclasses, os, sys, time, kvorum
App = dataclasses.make_dataclass("App", [("retries", int), ("banner", str)])

def healthy():
    with open("checks", "a") as checks:
        print(settings.current.banner, file=checks)
    return settings.current.retries > 0 and not os.path.exists("database-is-down")

timings = kvorum.Timings(60, 60, check_seconds=0.5, report_seconds=2, shutdown_seconds=30)
name = str(os.getpid())
settings = kvorum.settings(App, sys.argv[1:], name=name, timings=timings)
settings.health_check(healthy)
kvorum.register()
while True:  # unlike signal.pause(), this handles a signal that arrives just before the call
    time.sleep(1)
"""


class Application:
    """A prefix with one program. ``retries`` lives in ``shared``, if that prefix is given."""

    def __init__(self, cluster: Cluster, stack: ExitStack, folder: Path, shared: str = "") -> None:
        self.prefix = f"{folder.name}/"
        self.folder = folder
        self._shared = shared or self.prefix
        self._stack = stack
        self._urls = ",".join(node.url for node in (cluster.leader(), *cluster.followers()))
        self._client = stack.enter_context(Client(self._urls, environ={}))
        folder.mkdir()
        (folder / "checks").touch()
        self.set_retries("3")
        self._client.put(f"{self.prefix}banner", "first")
        self.start()

    def start(self) -> None:
        """Start a new instance with no disk cache."""
        copies = str(self.folder / str(time.monotonic_ns()))
        environ = {"KVORUM_HTTP_ADDR": self._urls, "KVORUM_COPY_DIR": copies}
        command = [sys.executable, "-c", PROGRAM, self._shared, self.prefix]
        self.program = subprocess.Popen(command, env=environ, cwd=self.folder)
        self._stack.enter_context(self.program)
        self._stack.callback(self.program.kill)

    def set_retries(self, value: str) -> int:
        """Make the potentially harmful change and return its index."""
        self._client.put_all([(f"{self._shared}retries", value, 0)])
        return self._client.index

    def set_banner(self) -> None:
        """Make a harmless change."""
        self._client.put(f"{self.prefix}banner", "sale")

    def wait_for_checks(self, banner: str) -> None:
        """Wait until the application has run a health check with the given banner."""
        wait_until(lambda: (self.folder / "checks").read_text().count(banner) > 2, "three checks")

    def wait_for_failure(self) -> None:
        """Wait until the cluster reports the application as failing."""
        wait_until(lambda: self._client.clients(self.prefix).incident, f"{self.prefix} fails")


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    """Stop the applications on teardown."""
    with ExitStack() as made:
        yield made


def cause_incidents(cluster: Cluster, stack: ExitStack, folder: Path) -> dict[str, list[int]]:
    """Return the right suspects for each prefix."""
    names = "rejected", "bad-first", "bad-last", "early", "replaced", "late"
    started = [Application(cluster, stack, folder / name) for name in names]
    rejected, bad_first, bad_last, early, replaced, late = started
    sharing = Application(cluster, stack, folder / "sharing", "shared/")
    for application in (*started, sharing):
        application.wait_for_checks("first")
    for application in (bad_last, late):
        application.set_banner()
        application.wait_for_checks("sale")
    late_at = time.time() + DELAY_MS_MAX / 1000 + 1
    (early.folder / "database-is-down").touch()
    expected = {early.prefix: [], rejected.prefix: [rejected.set_retries("many")]}
    for application in (bad_first, bad_last, sharing, replaced):
        expected[application.prefix] = [application.set_retries("0")]
    for application in (rejected, bad_first, early, sharing, replaced):
        application.wait_for_failure()
        application.set_banner()
    replaced.program.terminate()
    replaced.program.wait()
    replaced.start()
    follower = Api(cluster.followers()[0])
    timeline = f"applications/timeline?prefix={replaced.prefix}"
    wait_until(
        lambda: any(sample["Failing"] for sample in follower.call("GET", timeline)["Samples"]),
        "a follower has sampled the failure",
    )
    time.sleep(max(0, late_at - time.time()))
    (late.folder / "database-is-down").touch()
    expected[late.prefix] = []
    return expected


def test_incidents_get_their_suspects_also_after_the_leader_is_killed(
    cluster: Cluster, stack: ExitStack, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    """The API, home page, and CLI agree, even though all reports went to the old leader."""
    Api(cluster.leader()).wait_for_history()
    expected = cause_incidents(cluster, stack, tmp_path)

    def check(api: Api) -> None:
        for prefix, suspects in expected.items():
            path = f"clients?prefix={prefix}"
            incident = wait_until(lambda path=path: api.call("GET", path)["Incident"], prefix)
            listed = {row["Prefix"]: row for row in api.call("GET", "applications")["Applications"]}
            capfd.readouterr()
            assert run(["instances", prefix, "--http-addr", api.url, "-o", "json"]) == 0
            printed = json.loads(capfd.readouterr().out)["Incident"]
            for found in (incident, listed[prefix]["Incident"], printed):
                assert [suspect["Index"] for suspect in found["Suspects"]] == suspects, prefix
                assert found["Cause"] == ("change" if suspects else "none"), prefix
            assert run(["instances", prefix, "--http-addr", api.url]) == 0
            advice = f"kvorum revert {suspects[0]}" if suspects else "the cause may lie elsewhere."
            explanation, _, later = capfd.readouterr().err.partition("\nChanged since the failure")
            assert explanation.endswith(f"{advice}\n")
            assert (f"{prefix}banner" in later) == (prefix not in ("bad-last/", "late/"))

    survivors = cluster.followers()
    check(Api(cluster.leader()))
    cluster.leader().kill()
    cluster.leader()
    for node in survivors:
        check(Api(node))
