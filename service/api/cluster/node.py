"""A node's report on itself and its cluster: ``/v1/status``, ``/v1/agent/self``,
``/v1/operator/raft/configuration``.
"""

from importlib.metadata import version
from typing import Any

from service.api.http.errors import RequestRefused
from service.api.http.params import Params, check_headers, parse
from service.api.http.responses import json, json_answer
from service.api.http.routing import READ_ONLY, Route
from service.api.http.types import Answer, Environ
from service.domain.servers import Server
from service.errors import BackendError
from service.features.catalog.documents import CONSUL_VERSION, COORDINATE, member
from service.ipc.client import AgentClient
from service.ipc.report import MemberReport, NodeReport, read
from service.settings import SETTINGS, Settings
from service.settings.page import shown_value
from service.settings.reloadable import ReloadableSettings


class Node:
    """Gives a worker access to the settings and the status of its node."""

    def __init__(self, backend: AgentClient, live: ReloadableSettings) -> None:
        self.backend = backend
        self._live = live

    @property
    def settings(self) -> Settings:
        """The settings in effect."""
        return self._live.now

    def report(self) -> NodeReport:
        """Request the node's status from the agent.

        :raises BackendError: when the agent can't be reached.
        """
        return read(self.backend.status())


def routes(node: Node) -> list[Route]:
    """The routes of this module."""

    def leader(environ: Environ) -> Answer:
        params = parse_local(environ, node)
        known = node.report().leader
        return json_answer(json(known.peer if known else ""), indent=params.pretty)

    def peers(environ: Environ) -> Answer:
        params = parse_local(environ, node)
        return json_answer(
            json([one.peer for one in node.report().members if one.voter]), indent=params.pretty
        )

    def configuration(environ: Environ) -> Answer:
        params = parse_local(environ, node)
        check_headers(environ, params)
        report = node.report()
        return json_answer(
            json({"Servers": [_server(one) for one in report.members], "Index": 0}),
            indent=params.pretty,
        )

    def agent_self(environ: Environ) -> Answer:
        params = parse("pretty") if "pretty" in environ["QUERY_STRING"] else parse("")
        return json_answer(json(_self(node)), indent=params.pretty)

    return [
        Route("/v1/status/leader", READ_ONLY, leader),
        Route("/v1/status/peers", READ_ONLY, peers),
        Route("/v1/operator/raft/configuration", READ_ONLY, configuration),
        Route("/v1/agent/self", READ_ONLY, agent_self),
    ]


def parse_local(environ: Environ, node: Node) -> Params:
    """Parse the parameters of a request, and refuse a request for another datacenter.

    :raises RequestRefused: when the request names another datacenter, or is invalid.
    """
    params = parse(environ["QUERY_STRING"])
    if params.datacenter and params.datacenter != node.settings.datacenter:
        raise RequestRefused(500, "No path to datacenter")
    return params


def _server(one: MemberReport) -> dict[str, Any]:
    return {
        "ID": one.id,
        "Node": one.name,
        "Address": one.peer,
        "Leader": one.leader,
        "ProtocolVersion": "3",
        "Voter": one.voter,
    }


def _self(node: Node) -> dict[str, Any]:
    """Create the response of ``/v1/agent/self``. The response contains only the parts of Consul's
    response that clients use. This endpoint works even if the agent can't be reached.
    """
    settings = node.settings
    try:
        report = node.report()
    except BackendError:
        report = NodeReport(name=settings.name)
    own = next((one for one in report.members if one.id == report.id), MemberReport())
    return {
        "Config": {
            "Datacenter": settings.datacenter,
            "NodeName": settings.name,
            "NodeID": report.id,
            "Revision": "",
            "Server": True,
            "Version": CONSUL_VERSION,
        },
        "DebugConfig": {
            "Datacenter": settings.datacenter,
            "KVMaxValueSize": settings.kv_value_bytes_max,
            "NodeName": settings.name,
            "KvorumVersion": version("kvorum-server"),
            "Settings": {row.name: shown_value(row, settings) for row in SETTINGS},
        },
        "Coord": COORDINATE,
        "Member": member(
            Server(report.id, settings.name, settings.peer_advertise, own.voter, alive=True),
            settings,
        ),
        "Stats": _stats(report, settings),
        "Meta": {"consul-network-segment": ""},
    }


def _stats(report: NodeReport, settings: Settings) -> dict[str, dict[str, str]]:
    leader = report.leader
    servers = (
        f"{{Suffrage:{'Voter' if member.voter else 'Nonvoter'} ID:{member.id}"
        f" Address:{member.peer}}}"
        for member in report.members
    )
    voters = sum(member.voter for member in report.members)
    return {
        "agent": {"check_monitors": "0", "check_ttls": "0", "checks": "0", "services": "0"},
        "build": {"prerelease": "", "revision": "", "version": CONSUL_VERSION},
        "consul": {
            "acl": "enabled" if settings.acl_enabled else "disabled",
            "known_datacenters": "1",
            "leader": "true" if report.role == "leader" else "false",
            "leader_addr": leader.peer if leader else "",
            "server": "true",
        },
        "raft": {
            "applied_index": str(report.applied),
            "commit_index": str(report.commit),
            "last_log_index": str(report.last_index),
            "last_log_term": str(report.last_term),
            "last_snapshot_index": str(report.snapshot_index),
            "last_snapshot_term": str(report.snapshot_term),
            "latest_configuration": "[" + " ".join(servers) + "]",
            "num_peers": str(max(0, voters - 1)),
            "state": report.role.capitalize(),
            "term": str(report.term),
        },
    }
