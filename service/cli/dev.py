"""The ``kvorum dev`` command, which runs a local multi-process cluster."""

import json
import os
import shlex
import sys
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from pathlib import Path
from shutil import which
from typing import Any

import click
from prometheus_client.parser import text_string_to_metric_families

from kvorum import Client, ClientError
from kvorum.cli.commands import Command
from kvorum.cli.console import exit_if_nonzero, output_option, print_message
from kvorum.transport.connection import Request
from service.ipc.condition import Condition
from service.settings import Settings
from service.supervisor.dev_cluster import (
    Exclusion,
    LoopbackCluster,
    api_url,
    kill_command,
    plan_cluster,
    restart_command,
)

_READY_TIMEOUT_SECONDS = 2.0


@click.command(cls=Command, examples=["", "--nodes 5 --port 9501 --data-dir five-nodes"])
@click.option("--nodes", type=int, default=3, show_default=True, help="Number of nodes.")
@click.option(
    "--data-dir",
    type=click.Path(path_type=Path),
    default=Path(".kvorum"),
    show_default=True,
    help="Directory for the nodes' data.",
)
@click.option(
    "--port",
    type=int,
    default=8501,
    show_default=True,
    help=(
        "First node's client port. Other nodes use consecutive ports, and each peer port is 200"
        " lower."
    ),
)
@click.option(
    "--https-port",
    type=int,
    help="Enable HTTPS on consecutive ports, starting with this one.",
)
@click.option(
    "--json",
    "as_json",
    is_flag=True,
    help="Print a JSON object for each node once the cluster is ready. Same as -o json.",
)
# docker/run-target.sh passes the name of the container that it runs this command in.
@click.option("--container", default="", hidden=True)
@output_option
def dev(
    *,
    nodes: int,
    data_dir: Path,
    port: int,
    https_port: int | None,
    as_json: bool,
    container: str,
    output: str,
) -> None:
    """Run a local development cluster in the foreground.

    Press Ctrl-C to stop the cluster. Its data is preserved. If you kill a node, it stays down until
    you send SIGUSR1 to this process. KVORUM_* environment variables apply to all nodes.
    """
    plan = plan_cluster(
        nodes, data_dir, port, os.environ, https_port=https_port, container=container
    )
    print_message(f"starting the cluster in {plan.data_dir}")
    cluster = LoopbackCluster(plan, _check_ready, print_message, _check_exclusion)
    print_text = partial(_print_text, container=container)
    exit_if_nonzero(cluster.run(_print_json if as_json or output == "json" else print_text))


def _check_ready(settings: Settings) -> tuple[bool, str]:
    try:
        with _client(settings) as client:
            return client.ready()
    except ClientError as error:
        return False, str(error)


def _check_exclusion(settings: Settings, ready: Sequence[Settings]) -> Exclusion | None:
    """Return why a node isn't part of the cluster, using only endpoints that need no token."""
    with suppress(ClientError):
        condition = _condition(settings)
        if condition == Condition.REMOVED.value:
            return Exclusion.REMOVED
        if condition == Condition.JOINING.value and ready:
            with _client(ready[0]) as client:
                if settings.peer_advertise not in client.call("GET", "/v1/status/peers"):
                    return Exclusion.UNLISTED
    return None


def _condition(settings: Settings) -> str:
    """Read a node's condition from its metrics, or return "" if it doesn't report one."""
    with _client(settings) as client:
        connection = client._node  # noqa: SLF001 - Client.call only reads JSON
        response = connection.exchange(client.url, Request("GET", "/metrics"))
    if response.status_code != HTTPStatus.OK:
        return ""
    return next(
        (
            sample.labels["condition"]
            for family in text_string_to_metric_families(response.text)
            for sample in family.samples
            if sample.name == "kvorum_node_condition" and sample.value
        ),
        "",
    )


def _client(settings: Settings) -> Client:
    return Client(
        api_url(settings),
        timeout_seconds=_READY_TIMEOUT_SECONDS,
        retry_seconds=0,
        environ=_tls_environ(settings),
    )


def _tls_environ(settings: Settings) -> dict[str, str]:
    """Return a local client's TLS environment variables, or none if plain HTTP is enabled."""
    if settings.api_http:
        return {}
    return {
        "KVORUM_CACERT": str(settings.peer_tls_ca),
        "KVORUM_CLIENT_CERT": str(settings.peer_tls_cert),
        "KVORUM_CLIENT_KEY": str(settings.peer_tls_key),
    }


def _print_json(nodes: Sequence[dict[str, Any]]) -> None:
    for node in nodes:
        click.echo(json.dumps(node))


def _cli_command(container: str) -> str:
    """Return the command that runs the CLI from the user's shell."""
    if container:
        return shlex.join(["docker", "exec", "-e", "KVORUM_HTTP_ADDR", container, "kvorum"])
    if which("kvorum"):
        return "kvorum"
    # The virtual environment is not activated, so show the command with its path.
    return shlex.quote(str(Path(sys.executable).with_name("kvorum")))


def _print_text(nodes: Sequence[dict[str, Any]], container: str) -> None:
    first_url = nodes[0]["api"]
    addresses = ",".join(node["api"] for node in nodes)
    command = _cli_command(container)
    click.echo("The cluster is ready.\n")
    for node in nodes:
        click.echo(
            f"  {node['name']}  clients {node['api']}   peers {node['peer']}   pid"
            f" {node['pids']['supervisor']}   {node['data_dir']}/node.log"
        )
    click.echo(f"\nThe web UI is at {first_url}/ui/")
    kill = kill_command(f"-KILL {nodes[0]['pids']['supervisor']}", container)
    click.echo(f"\nTo simulate a crash of {nodes[0]['name']}, run: {kill}")
    click.echo(f"If you kill a node, restart it with: {restart_command(container)}")
    click.echo(
        f"\nTry this in another terminal:\n\n  export KVORUM_HTTP_ADDR={addresses}\n  {command} kv"
        f" put greeting hello\n  {command} kv get greeting\n  {command} status\n  curl"
        f" '{first_url}/v1/kv/greeting?raw'\n\nConsul clients work too"
        f" (CONSUL_HTTP_ADDR={first_url}). Press Ctrl-C to stop. Your data is preserved."
    )
