"""Warnings about snapshot contents that a restore would skip or leave ineffective."""

from collections.abc import Collection, Iterator

from kvorum.snapshots import state_bin
from kvorum.snapshots.state_bin import FieldReader, Record
from kvorum.text import format_names


class RestoreLosses:
    """An accumulator for the snapshot contents that wouldn't survive a restore."""

    def __init__(self) -> None:
        self._skipped_types: set[int] = set()
        self._skipped_acl: set[str] = set()
        self._services: set[str] = set()
        self._auth_methods: set[str] = set()
        self._session_by_key: dict[str, str] = {}
        self._node_by_session: dict[str, str] = {}
        self._scoped_grants: list[tuple[str, list[str]]] = []

    def add(self, record: Record) -> None:
        """Inspect one snapshot record, raising an error if a field has the wrong type."""
        if record.number == state_bin.KEY and record.fields.get(b"Session") in (b"", None):
            return  # nearly every record is an unlocked key
        fields = FieldReader(record)
        if record.number not in state_bin.RESTORED:
            self._skipped_types.add(record.number)
            if record.number == state_bin.REGISTRATION:
                self._add_service(record)
            elif record.number == state_bin.ACL_AUTH_METHOD:
                self._auth_methods.add(_decode_field(fields, b"Name"))
        elif record.number == state_bin.KEY and fields.data(b"Session"):
            self._session_by_key[_decode_field(fields, b"Key")] = _decode_field(fields, b"Session")
        elif record.number == state_bin.SESSION:
            self._node_by_session[_decode_field(fields, b"ID")] = _decode_field(
                fields, b"Node"
            ).lower()
        elif record.number == state_bin.ACL_TOKEN and state_bin.is_unsupported_token(record):
            self._skipped_acl.add(state_bin.UNSUPPORTED_TOKENS)
        elif record.number in state_bin.RESTORED_ACL:
            # A grant without a datacenter list applies everywhere, so it can't be lost.
            self._scoped_grants += [grant for grant in _grants(fields) if grant[1]]
        if state_bin.has_templates(record):
            self._skipped_acl.add(state_bin.TEMPLATES)

    def _add_service(self, record: Record) -> None:
        service = record.fields.get(b"Service")
        name = service.get(b"Service") if isinstance(service, dict) else None
        if isinstance(name, bytes) and name != b"consul":  # kvorum lists this service itself
            self._services.add(name.decode(errors="replace"))

    @property
    def skipped(self) -> list[str]:
        """The record types that a restore would skip."""
        types = [state_bin.NAMES[number] for number in sorted(self._skipped_types)]
        return types + sorted(self._skipped_acl)

    def warnings(self, datacenter: str = "", members: Collection[str] = ()) -> Iterator[str]:
        """Yield one warning for each kind of data that would be lost.

        :param datacenter: the target cluster's datacenter, or empty if unknown.
        :param members: the target cluster's node names, or empty if unknown.
        """
        if self.skipped:
            kinds = ", ".join(self.skipped)
            yield f"restoring this snapshot will skip: {kinds}"
        if self._services:
            yield (
                "kvorum has no service discovery, so keep Consul for these services:"
                f" {format_names(self._services)}"
            )
        if self._auth_methods:
            yield (
                "clients can't log in until you create these auth methods and their binding rules"
                f" again, with the type jwt or oidc: {format_names(self._auth_methods)}. kvorum's"
                " checks are stricter than Consul's"
            )
        nodes = {name.lower() for name in members}
        lock_keys = [
            key
            for key, session in self._session_by_key.items()
            if self._node_by_session.get(session) not in nodes
        ]
        if lock_keys:
            condition = "because their nodes are not" if members else "unless their nodes are"
            yield (
                f"restoring will release these locks {condition} members of the cluster:"
                f" {format_names(lock_keys)}. Stop their holders before clients use the restored"
                " keys, or a lock can have two holders"
            )
        inactive_grants = [grant for grant in self._scoped_grants if datacenter not in grant[1]]
        if inactive_grants:
            required_datacenters = {
                name for _, datacenters in inactive_grants for name in datacenters
            }
            cluster_suffix = f", not in this cluster's {datacenter!r}" if datacenter else ""
            yield (
                "these ACL policies and identities apply only in the datacenter"
                f" {format_names(required_datacenters)}{cluster_suffix}:"
                f" {format_names({name for name, _ in inactive_grants})}."
                " Their tokens keep these permissions only if KVORUM_DATACENTER matches on"
                " every node"
            )


def _grants(fields: FieldReader) -> Iterator[tuple[str, list[str]]]:
    """Yield ``(name, datacenters)`` for a policy, or for each identity in a token or role."""
    yield _decode_field(fields, b"Name"), fields.texts(b"Datacenters") or []
    for identity in fields.records(b"ServiceIdentities") or ():
        yield _decode_field(identity, b"ServiceName"), identity.texts(b"Datacenters") or []
    for identity in fields.records(b"NodeIdentities") or ():
        yield _decode_field(identity, b"NodeName"), [_decode_field(identity, b"Datacenter")]


def _decode_field(fields: FieldReader, field: bytes) -> str:
    return fields.data(field).decode(errors="replace")
