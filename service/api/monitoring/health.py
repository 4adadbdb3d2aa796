"""Endpoints for monitoring: ``/livez``, ``/readyz`` and ``/metrics``."""

from service.api.cluster.node import Node
from service.api.http.errors import TEXT
from service.api.http.routing import READ_ONLY, Route
from service.api.http.types import Answer, Environ
from service.api.monitoring.metrics import CONTENT_TYPE, Requests, exposition
from service.api.reads.blocking import Blocking
from service.errors import BackendError

METHODS = (*READ_ONLY, "HEAD")
BARRIER_SECONDS = 2.0
"""A node is ready only if the leader confirms a read within this time."""


def routes(node: Node, requests: Requests, blocking: Blocking) -> list[Route]:
    """The routes of this module."""

    def livez(_: Environ) -> Answer:
        return 200, [TEXT], b"ok\n"

    def readyz(environ: Environ) -> Answer:
        checks = _checks(node)
        ready = not any(checks.values())
        warnings = node.backend.node_state.warnings
        if "verbose" in environ["QUERY_STRING"]:
            lines = [
                f"[-] {name}: {problem}" if problem else f"[+] {name}"
                for name, problem in checks.items()
            ]
            lines += [f"[!] {warning}" for warning in warnings]
            text = "\n".join([*lines, "ready" if ready else "not ready"])
        else:
            text = "ok" if ready else "; ".join(problem for problem in checks.values() if problem)
            text += "".join(f"\nwarning: {warning}" for warning in warnings)
        return 200 if ready else 503, [TEXT], f"{text}\n".encode()

    def metrics(_: Environ) -> Answer:
        try:
            report = node.report()
        except BackendError:
            report = None
        return 200, [("Content-Type", CONTENT_TYPE)], exposition(requests, blocking.waiting, report)

    return [
        Route("/livez", METHODS, livez),
        Route("/readyz", METHODS, readyz),
        Route("/metrics", METHODS, metrics),
    ]


def _checks(node: Node) -> dict[str, str]:
    """Run the checks of ``/readyz``. The result maps the name of each check to a description of the
    problem, or to an empty text if the check has passed.
    """
    state = node.backend.node_state
    checks = {
        "agent": "" if node.backend.connected else "the agent of this node can't be reached",
        "state": state.reason,  # a cause, such as a full disk, comes before its effects
        "leader": "" if state.leader_known else "no leader is known",
        "stopping": "the node is stopping" if state.quitting else "",
    }
    return checks if any(checks.values()) else checks | {"read": _read_problem(node)}


def _read_problem(node: Node) -> str:
    """Try the first step of a linearizable read. Knowing the leader is not enough: a node may
    receive the leader's messages, but be unable to reach the leader, or be far behind.
    """
    if not (node.settings.raft_forwarding or node.backend.node_state.leading):
        return ""  # with this setting, a healthy follower refuses all such reads
    try:
        node.backend.barrier(BARRIER_SECONDS, lease=True)
    except BackendError:
        return (
            f"a test read took more than {BARRIER_SECONDS:g} s; this node can't reach the leader,"
            " or has not caught up yet"
        )
    return ""
