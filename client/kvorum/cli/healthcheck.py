"""``kvorum healthcheck``: asks the local node whether it runs, or whether it is ready."""

import os
from http.client import HTTPConnection, HTTPException, HTTPSConnection

import click

from kvorum.addresses import API_PORT, WILDCARDS, Address, parse_address
from kvorum.cli.commands import Command
from kvorum.cli.console import FAILED, leave, output_option, print_result, say
from kvorum.variables import NO

_REASON_CHARACTERS_MAX = 500


@click.command(cls=Command, examples=["", "--ready --timeout 10"])
@click.option(
    "--http-addr",
    "--addr",
    "address",
    metavar="HOST:PORT",
    help="The address of the node. Default: the local one (KVORUM_API_BIND, or 127.0.0.1:8500).",
)
@click.option(
    "--ready",
    is_flag=True,
    help="Check /readyz (the node can serve requests) instead of /livez (it runs).",
)
@click.option(
    "--timeout",
    "seconds",
    type=click.FloatRange(0.1, 60),
    default=2.0,
    show_default=True,
    help="Seconds to wait for the response.",
)
@output_option
def healthcheck(address: str | None, ready: bool, seconds: float, output: str) -> None:
    """Check the local node. The exit code is 0 if the node is healthy, and 1 if not."""
    needs_tls = (
        os.environ.get("KVORUM_API_HTTP", "") in NO
        if address is None
        else address.startswith("https://")
    )
    bound = os.environ.get("KVORUM_API_TLS_BIND" if needs_tls else "KVORUM_API_BIND")
    target = _target(address or bound or f"127.0.0.1:{API_PORT}")
    path = "/readyz" if ready else "/livez"
    connect = _connect_with_tls if needs_tls else HTTPConnection
    connection = connect(target.host, target.port, timeout=seconds)
    try:
        connection.request("GET", path)
        answer = connection.getresponse()
        text = answer.read(_REASON_CHARACTERS_MAX).decode("utf-8", "replace").strip()
    except (OSError, HTTPException) as error:
        healthy, result = False, str(error) or type(error).__name__
    else:
        healthy, result = answer.status == 200, f"{answer.status} {text}"
    finally:
        connection.close()
    say(f"{path} of {target}: {result}")
    print_result(output, {"healthy": healthy, "result": result})
    leave(0 if healthy else FAILED)


def _connect_with_tls(host: str, port: int, timeout: float) -> HTTPConnection:
    """Prepare a connection to a local node that accepts only HTTPS. There is no need to verify the
    certificate of the node, because this command sends no secrets. The node may want a certificate,
    so show the certificate of the node itself.
    """
    import ssl  # noqa: PLC0415 - slow to import, and few nodes accept only HTTPS

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    for prefix in ("KVORUM_API_TLS", "KVORUM_PEER_TLS"):
        certificate, key = os.environ.get(f"{prefix}_CERT"), os.environ.get(f"{prefix}_KEY")
        if certificate and key:
            context.load_cert_chain(certificate, key)
            break
    return HTTPSConnection(host, port, timeout=timeout, context=context)


def _target(text: str) -> Address:
    try:
        address = parse_address(text.rpartition("://")[2].rstrip("/"), API_PORT)
    except ValueError as error:
        raise click.UsageError(str(error)) from error
    if address.host not in WILDCARDS:
        return address
    return Address("::1" if address.host == "::" else "127.0.0.1", address.port)
