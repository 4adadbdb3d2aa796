"""Consul-compatible endpoints for node status, the Raft configuration, and reloading."""

from importlib.metadata import version
from typing import Any

from flask import Blueprint, Response, jsonify, request

from service.api.acl.guard import OPEN, permission, requires_read, requires_write
from service.api.cluster.gossip import CONSUL_VERSION, COORDINATE, member
from service.api.http.errors import ApiError
from service.api.http.params import check_cache_control
from service.api.http.responses import json, json_response
from service.api.http.types import ResponseTuple
from service.api.services import local_params, services
from service.domain.catalog.servers import Server
from service.errors import BackendError
from service.ipc.report import MemberReport, NodeReport
from service.settings import SETTINGS, Settings
from service.settings.printing import display_value

blueprint = Blueprint("node", __name__)


@blueprint.get("/v1/status/leader")
@permission(OPEN, needs_data=False)
def show_leader() -> Response:
    """Show the leader's peer address, or an empty string if there's no known leader."""
    local_params()
    leader = services().report().leader
    return jsonify(leader.peer if leader else "")


@blueprint.get("/v1/status/peers")
@permission(OPEN, needs_data=False)
def list_peers() -> Response:
    """List the voters' peer addresses."""
    local_params()
    return jsonify([member.peer for member in services().report().members if member.voter])


@blueprint.get("/v1/operator/raft/configuration")
@permission(requires_read("operator"))
def show_configuration() -> Response:
    """List the members."""
    local_params()
    check_cache_control(request.environ)
    return jsonify(Servers=[_server(member) for member in services().report().members], Index=0)


@blueprint.get("/v1/agent/self")
@permission(requires_read("agent"))
def describe_node() -> ResponseTuple:
    """Show this node's settings and status."""
    return json_response(
        json(_describe_agent()), indent="pretty" in request.environ["QUERY_STRING"]
    )


@blueprint.put("/v1/agent/reload")
@permission(requires_write("agent"))
def reload() -> bytes:
    """Reload this node's settings, like SIGHUP."""
    if problems := services().backend.reload():
        raise ApiError(500, "reload failed, keeping the current settings:\n" + "\n".join(problems))
    return b""


def _server(member: MemberReport) -> dict[str, Any]:
    return {
        "ID": member.id,
        "Node": member.name,
        "Address": member.peer,
        "Leader": member.leader,
        "ProtocolVersion": "3",
        "Voter": member.voter,
    }


def _describe_agent() -> dict[str, Any]:
    """Build the subset of Consul's ``/v1/agent/self`` response that clients use.

    This works even if the agent is unreachable.
    """
    settings = services().settings
    try:
        report = services().report()
    except BackendError:
        report = NodeReport(name=settings.name)
    local_member = next(
        (member for member in report.members if member.id == report.id), MemberReport()
    )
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
            "Settings": {row.name: display_value(row, settings) for row in SETTINGS},
        },
        "Coord": COORDINATE,
        "Member": member(
            Server(
                report.id, settings.name, settings.peer_advertise, local_member.voter, alive=True
            ),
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
