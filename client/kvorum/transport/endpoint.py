"""Resolution of node URLs from arguments and environment variables."""

from collections.abc import Sequence

from kvorum.addresses import API_PORT, parse_address
from kvorum.errors import AddressInvalid
from kvorum.transport.variables import Variables

_DEFAULT_PORTS = {"http": 80, "https": 443}
_DEFAULT_ADDRESS = f"127.0.0.1:{API_PORT}"


def base_url(address: str, *, tls: bool = False) -> str:
    """Normalize an address to ``http://host:port`` or ``https://host:port``.

    As in Consul's client, the port defaults to 80, or 443 with TLS.

    :param tls: use TLS even if the address starts with ``http://``.
    :raises AddressInvalid: if the address is invalid.
    """
    if "@" in address:  # the part before "@" may contain a password, so do not show it
        host = address.rpartition("@")[2]
        hint = "set CONSUL_HTTP_AUTH to user:password instead"
        raise AddressInvalid(f"the address …@{host} contains a user name; {hint}")
    scheme, separator, rest = address.partition("://")
    if not separator:
        scheme, rest = "http", address
    if scheme not in _DEFAULT_PORTS:
        hint = "; Unix sockets can't be used" if scheme == "unix" else ""
        raise AddressInvalid(f"the address {address!r} must start with http:// or https://{hint}")
    scheme = "https" if tls else scheme
    host_and_port, slash, path = rest.rstrip("/").partition("/")
    if slash:
        raise AddressInvalid(
            f"the address {address!r} includes the path {slash + path!r};"
            " expected only host:port or http(s)://host:port"
        )
    try:
        return f"{scheme}://{parse_address(host_and_port, _DEFAULT_PORTS[scheme])}"
    except ValueError as error:
        raise AddressInvalid(f"the address {address!r} is invalid: {error}") from error


def find_urls(address: str | Sequence[str] | None, variables: Variables) -> list[str]:
    """Return the node URLs for a list or comma-separated string of addresses.

    If there's no address, fall back to the environment and then to localhost.

    :raises AddressInvalid: if an address or environment variable is invalid.
    """
    wants_tls = variables.flag("HTTP_SSL", default=False)
    configured = address or variables.get("HTTP_ADDR") or _DEFAULT_ADDRESS
    text = configured if isinstance(configured, str) else ",".join(configured)
    # Don't split an address that may contain a password, or an error could reveal part of it.
    parts = [text] if "@" in text else text.split(",")
    urls = list(dict.fromkeys(base_url(part.strip(), tls=wants_tls) for part in parts))
    if len({url.partition(":")[0] for url in urls}) > 1:
        raise AddressInvalid(
            f"only some of the addresses {text!r} use TLS; use https:// for all of them"
        )
    return urls


def address_hint(address: str | Sequence[str] | None, variables: Variables) -> str:
    """Explain how to choose another address in Python. The arguments match :func:`find_urls`."""
    if address or variables.get("HTTP_ADDR"):
        return 'set the address with kvorum.Client("HOST:PORT") or KVORUM_HTTP_ADDR'
    return (
        'for the quickstart cluster, use kvorum.Client("127.0.0.1:8501") or set'
        " KVORUM_HTTP_ADDR=127.0.0.1:8501"
    )
