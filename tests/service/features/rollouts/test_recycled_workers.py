"""Servers whose workers take longer to start than they run."""

from typing import Any

import pytest

from tests.support.simulated_fleet import Fleet

PASSING = {"Check": {"Failing": False, "Passed": 0.0, "Problem": ""}}
FAILING = {"Check": {"Failing": True, "Problem": "the pool is empty"}}


class Server:
    """A server with one worker, which only reports while it isn't importing the application."""

    def __init__(self, fleet: Fleet, name: str, importing: int, serving: int, **more: Any) -> None:
        self._fleet, self._name, self._more = fleet, name, more
        self._serving, self._cycle = serving, importing + serving
        self._seconds = 0
        self.fields = {"Worker": True, "Group": "Web"} | PASSING

    def tick(self) -> None:
        """Simulate one second."""
        if self._seconds % self._cycle == 0:
            self._worker = self._fleet.start(self._name, fields=dict(self.fields), **self._more)
        if self._seconds % self._cycle == self._serving:
            self._fleet.stop(self._worker)
        self._seconds += 1


def run(fleet: Fleet, servers: list[Server], *, start_at: int) -> Any:
    """Start a rollout after ``start_at`` seconds, and return its result."""
    id_ = ""
    for second in range(600):
        for server in servers:
            server.tick()
        if second == start_at:
            id_ = fleet.begin()
        fleet.advance(1)
        if id_ and fleet.get_rollout(id_)["State"] not in {"trying", "confirming"}:
            break
    return fleet.get_rollout(id_)


@pytest.mark.parametrize(("importing", "serving"), [(13, 3), (13, 0), (25, 3)])
def test_a_good_change_passes(fleet: Fleet, importing: int, serving: int) -> None:
    """A worker may start and exit between two evaluations, and servers restart in turn."""
    servers = [Server(fleet, f"web-{n}", importing + n, serving) for n in range(3)]
    rollout = run(fleet, servers, start_at=serving + 1)
    assert (rollout["State"], rollout["Reason"]) == ("done", "")


@pytest.mark.parametrize(
    ("importing", "start_period", "start_at"), [(13, 0, 5), (28, 0, 5), (50, 30, 5)]
)
def test_a_bad_change_does_not_skip_the_group(
    fleet: Fleet, importing: int, start_period: int, start_at: int
) -> None:
    """Another group passes the change while this one has no worker."""
    fleet.start("consumer")
    server = Server(fleet, "web", importing, 3, on_candidate=FAILING)
    server.fields["StartPeriod"] = start_period
    rollout = run(fleet, [server], start_at=start_at)
    assert (rollout["State"], rollout["Failed"], rollout["Index"]) == ("withdrawn", ["web"], 0)


@pytest.mark.parametrize("step", ["1", "100%"])
def test_servers_that_stopped_before_a_rollout_do_not_have_to_return(
    fleet: Fleet, step: str
) -> None:
    """At first, they look as if they were respawning their workers."""
    *old, _new = (fleet.start(f"web-{n}", fields={"Worker": True} | PASSING) for n in range(4))
    fleet.advance(2)
    for worker in old:
        fleet.stop(worker)
    assert fleet.until(fleet.begin(step))["State"] == "done"
