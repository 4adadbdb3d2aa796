"""Cross-setting validation and derived defaults."""

from collections.abc import Iterator
from dataclasses import replace
from hashlib import sha256
from importlib.util import find_spec
from pathlib import Path
from tempfile import gettempdir

from kvorum.addresses import WILDCARDS, Address, parse_address
from raft.config import RELATIONS, RULES
from service.certificates.files import TlsFiles
from service.settings.addresses import parse_members
from service.settings.node_name import host_address, host_name
from service.settings.table import SETTINGS, Settings

# Linux limits Unix socket paths to 108 bytes.
SOCKET_PATH_BYTES_MAX = 100
COMMAND_OVERHEAD_BYTES = 65_536
_PEER_TLS_SETTINGS = ("peer_tls_cert", "peer_tls_key", "peer_tls_ca")
_API_TLS_SETTINGS = ("api_tls_cert", "api_tls_key")


def member_errors(settings: Settings) -> list[str]:
    """Validate the setting ``initial_cluster``, and return a message for each error."""
    if not settings.initial_cluster:
        return []
    return [
        f"initial_cluster: {problem}"
        for problem in parse_members(settings.initial_cluster, settings.name)[1]
    ]


def derive(settings: Settings) -> Settings:
    """Fill in the defaults of address and path settings that depend on other settings."""
    data_dir = settings.data_dir.absolute()
    socket_path = (
        settings.socket_path.absolute()
        if settings.socket_path != Path()
        else data_dir / "agent.sock"
    )
    if settings.socket_path == Path() and len(bytes(socket_path)) > SOCKET_PATH_BYTES_MAX:
        socket_path = (
            Path(gettempdir()).absolute()
            / f"kvorum-{sha256(bytes(data_dir)).hexdigest()[:24]}.sock"
        )
    member_addresses = (
        {member.name: str(member.address) for member in settings.members}
        if settings.initial_cluster
        else {}
    )
    peer = (
        settings.peer_advertise
        or member_addresses.get(settings.name)
        or _replace_wildcard(settings.peer_bind, _own_host(settings))
    )
    peer = str(parse_address(peer))  # "[$(POD_IP)]:8300" may put an IPv4 address in brackets
    port = parse_address(settings.peer_bind).port
    api = settings.api_advertise or _replace_wildcard(settings.api_bind, parse_address(peer).host)
    files = {
        name: getattr(settings, name).absolute()
        for name in (*_PEER_TLS_SETTINGS, *_API_TLS_SETTINGS, "api_tls_client_ca")
        if getattr(settings, name) != Path()
    }
    if not any(name in files for name in _API_TLS_SETTINGS) and "peer_tls_cert" in files:
        files["api_tls_cert"] = files["peer_tls_cert"]
        files["api_tls_key"] = files.get("peer_tls_key", Path())
    return replace(
        settings,
        data_dir=data_dir,
        socket_path=socket_path,
        peer_advertise=peer,
        api_advertise=str(parse_address(api)),
        discover=settings.discover and str(parse_address(settings.discover, port)),
        **files,
    )


def browser_url(settings: Settings) -> str:
    """Return this node's browser-facing URL, without a trailing slash."""
    if settings.browser_url:
        return settings.browser_url.rstrip("/")
    if not settings.api_tls_bind:
        return f"http://{settings.api_advertise}"
    host = parse_address(settings.api_advertise).host
    port = parse_address(settings.api_tls_bind).port
    return f"https://{Address(host, port)}"


def seeds(settings: Settings) -> tuple[str, ...]:
    """Return other nodes' addresses from ``discover``, ``join``, or ``initial_cluster``.

    Each is either ``host:port`` or an HTTP API URL.
    """
    if settings.discover:
        return (settings.discover,)
    return settings.join_targets or tuple(
        str(member.address) for member in settings.members if member.name != settings.name
    )


def peer_files(settings: Settings) -> TlsFiles | None:
    """Return the peer TLS file paths, or None if peer TLS isn't in use."""
    if settings.peer_tls == "off" or settings.peer_tls_cert == Path():
        return None
    return TlsFiles(
        settings.peer_tls_cert,
        settings.peer_tls_key,
        None,
        settings.peer_tls_ca,
        settings.name,
        settings.peer_tls_shared,
    )


def https_files(settings: Settings) -> TlsFiles | None:
    """Return the HTTPS file paths, or None if HTTPS is disabled.

    If HTTPS reuses the peer certificate, the result also has the cluster CA and node name, so that
    the certificate can be fully validated.
    """
    if not settings.api_tls_bind:
        return None
    files = TlsFiles(settings.api_tls_cert, settings.api_tls_key)
    if (peer_paths := peer_files(settings)) and peer_paths.certificate == files.certificate:
        files = peer_paths._replace(key=files.key)
    client_ca = None if settings.api_tls_client_ca == Path() else settings.api_tls_client_ca
    return files._replace(client_ca=client_ca)


def _own_host(settings: Settings) -> str:
    """Return the host that this node advertises by default.

    With DNS discovery, prefer the IP address, because peers often can't resolve the hostname.
    """
    is_ipv6 = ":" in parse_address(settings.peer_bind).host
    return (settings.discover and host_address(is_ipv6=is_ipv6)) or host_name()


def _replace_wildcard(bind: str, host: str) -> str:
    address = parse_address(bind)
    return str(Address(host, address.port)) if address.host in WILDCARDS else bind


Rule = tuple[bool, str]
"""Whether a constraint is satisfied, and the error message to report if it isn't."""


def constraint_errors(settings: Settings) -> list[str]:
    """Return an error message for each violated cross-setting constraint."""
    rules = (
        *_address_rules(settings),
        *_security_rules(settings),
        *_https_rules(settings),
        *_backup_rules(settings),
        *_log_rules(settings),
        *_size_rules(settings),
        *_raft_rules(settings),
    )
    return [problem for holds, problem in rules if not holds] + _time_scale_errors(settings)


def _rule(holds: bool, *problem: str) -> Rule:
    return holds, "".join(problem)


def _address_rules(settings: Settings) -> Iterator[Rule]:
    yield _rule(
        not (settings.join and settings.initial_cluster),
        f"join: {settings.join!r} can't be combined with initial_cluster;",
        " a node either bootstraps a cluster or joins one",
    )
    yield _rule(
        not (settings.discover and (settings.join or settings.initial_cluster)),
        f"discover: {settings.discover!r} can't be combined with join or initial_cluster; it"
        " replaces both",
    )
    yield _rule(
        settings.api_bind != settings.peer_bind,
        f"api_bind: {settings.api_bind!r} is also the value of peer_bind; clients and peers need"
        " different ports",
    )
    yield _rule(
        settings.api_tls_bind not in (settings.api_bind, settings.peer_bind),
        f"api_tls_bind: {settings.api_tls_bind!r} is also the value of api_bind or peer_bind;"
        " HTTPS needs a port of its own",
    )
    for name in ("api_advertise", "peer_advertise"):
        address = getattr(settings, name)
        yield _rule(
            parse_address(address).host not in WILDCARDS,
            f"{name}: {address!r} is not an address that other nodes can reach",
        )
    yield _rule(
        len(bytes(settings.socket_path)) <= SOCKET_PATH_BYTES_MAX,
        f"socket_path: {str(settings.socket_path)!r} is longer than {SOCKET_PATH_BYTES_MAX} bytes",
    )


def missing_certificate_message(name: str) -> str:
    """Return the error message for a node that has peers but no certificate."""
    return (
        "peer_tls_cert: this node has peers, so it needs a certificate. To create certificates,"
        f" run this command on the machine with the CA key: kvorum tls node {name}. To run a"
        " cluster without authentication, set KVORUM_PEER_TLS=off"
    )


def _security_rules(settings: Settings) -> Iterator[Rule]:
    missing = [name for name in _PEER_TLS_SETTINGS if getattr(settings, name) == Path()]
    yield _rule(
        len(missing) in {0, len(_PEER_TLS_SETTINGS)},
        f"{', '.join(missing)}: not set; the peer certificate, key, and CA must be set together",
    )
    has_peers = bool(seeds(settings))
    yield _rule(
        settings.peer_tls == "off" or not has_peers or not missing,
        missing_certificate_message(settings.name),
    )


def _https_rules(settings: Settings) -> Iterator[Rule]:
    missing = [name for name in _API_TLS_SETTINGS if getattr(settings, name) == Path()]
    yield _rule(
        not settings.api_tls_bind or not missing,
        f"{', '.join(missing)}: not set; HTTPS needs a certificate and its key",
    )
    yield _rule(
        settings.api_http or bool(settings.api_tls_bind),
        "api_http: can't be false without api_tls_bind, because no client could reach the node",
    )


def _backup_rules(settings: Settings) -> Iterator[Rule]:
    yield _rule(
        not settings.backup_to.startswith("s3://") or find_spec("obstore") is not None,
        f"backup_to: {settings.backup_to!r} requires the s3 extra, which is not installed; install"
        " it with: pip install obstore",
    )
    yield _rule(
        settings.backup_key_file == Path() or find_spec("pyrage") is not None,
        "backup_key_file: requires the age extra, which is not installed; install it with: pip"
        " install pyrage",
    )


def _log_rules(settings: Settings) -> Iterator[Rule]:
    yield _rule(
        not settings.access_log or settings.log_level in {"debug", "info"},
        f"access_log: requires log_level info or debug, got {settings.log_level!r}",
    )


def _size_rules(settings: Settings) -> Iterator[Rule]:
    yield _rule(
        settings.blocking_queries_max < settings.connections_max,
        f"blocking_queries_max: {settings.blocking_queries_max} must be below connections_max",
        f" {settings.connections_max}",
    )
    for name in ("kv_value_bytes_max", "txn_bytes_max"):
        size = getattr(settings, name)
        yield _rule(
            size + COMMAND_OVERHEAD_BYTES <= settings.raft_proposal_bytes_max,
            f"{name}: {size} must be at least {COMMAND_OVERHEAD_BYTES} below"
            " raft_proposal_bytes_max",
            f" {settings.raft_proposal_bytes_max}",
        )


def _raft_rules(settings: Settings) -> Iterator[Rule]:
    for name, relation, other in RULES:
        label = f"raft_{other}"
        value = getattr(settings, f"raft_{name}")
        limit = getattr(settings, label)
        if name == "proposal_timeout_ms":  # time_scale changes only the other side of this rule
            limit = settings.raft_values[other]
            label = "the election timeout"
        yield (
            RELATIONS[relation](value, limit),
            f"raft_{name}: {value} must {relation} {label} {limit}",
        )


def _time_scale_errors(settings: Settings) -> list[str]:
    by_name = {setting.name: setting for setting in SETTINGS}
    scaled = ((by_name["raft_" + name], value) for name, value in settings.raft_values.items())
    return [
        f"time_scale: {settings.time_scale:g} changes {setting.name} to {value}; allowed:"
        f" {setting.allowed}"
        for setting, value in scaled
        if setting.kind is int and not setting.range[0] <= value <= setting.range[1]
    ]
