"""Stored token, policy, and role records.

Their hashes must match Consul's, because Consul compares them during ACL replication.
"""

import re
from hashlib import blake2b, sha256

import msgspec

from service.domain.redaction import Redacted
from service.domain.stored_texts.changes import ANONYMOUS_DESCRIPTION, MANAGEMENT_DESCRIPTION

MANAGEMENT_ID = "00000000-0000-0000-0000-000000000001"
ANONYMOUS_ID = "00000000-0000-0000-0000-000000000002"
ANONYMOUS_SECRET = "anonymous"  # noqa: S105 - this secret is public
MANAGEMENT = "management"
RESERVED_PREFIX = "00000000-0000-0000-0000-0000000000"
NAME = re.compile(r"[A-Za-z0-9_-]{1,128}")
SNAPSHOT_POLICY_NAME = re.compile(r"(?=.{1,128}\Z)[A-Za-z0-9_-]+(/[A-Za-z0-9_-]*)?")
"""Valid policy names in a snapshot file. Newer versions of Consul allow one slash."""
ROLE_NAME = re.compile(r"[A-Za-z0-9_-]{1,256}")
IDENTITY_NAME = re.compile(r"[a-z0-9]([a-z0-9_-]{0,254}[a-z0-9])?")
_NAMED_RESOURCES = ("agent", "event", "key", "node", "query", "service", "session")
_HASH_BYTES = 32
_NS_PER_MS = 1_000_000
IDENTITY_MARKER = bytes(_HASH_BYTES) + b"/"
"""The ``secret_hash`` prefix of an identity, which is a token created by a login.

It's longer than a real hash, so no secret can match it and no ordinary token can pose as an
identity.
"""


class ServiceIdentity(Redacted, msgspec.Struct, array_like=True, frozen=True):
    """A service's standard permissions, in the listed datacenters or, by default, in all."""

    service_name: str
    datacenters: list[str] = []


class NodeIdentity(Redacted, msgspec.Struct, array_like=True, frozen=True):
    """The standard permissions for the Consul agent on a node."""

    node_name: str
    datacenter: str


class Policy(Redacted, msgspec.Struct, array_like=True, frozen=True, tag=1):
    """A named set of rules."""

    id: str
    name: str
    description: str
    rules: str
    datacenters: list[str] = []
    create_index: int = 0
    modify_index: int = 0

    @property
    def hash(self) -> bytes:
        """The hash of the policy's editable fields, which Consul's API shows as ``Hash``."""
        return _digest(self.name, self.description, self.rules, *self.datacenters)


class Role(Redacted, msgspec.Struct, array_like=True, frozen=True, tag=2):
    """A named set of policies and identities. ``policies`` contains the IDs of the policies."""

    id: str
    name: str
    description: str
    policies: list[str] = []
    service_identities: list[ServiceIdentity] = []
    node_identities: list[NodeIdentity] = []
    create_index: int = 0
    modify_index: int = 0

    @property
    def hash(self) -> bytes:
        """The hash of the role's editable fields, which Consul's API shows as ``Hash``."""
        return _digest(self.name, self.description, *self.policies, *_identities(self))


class Token(Redacted, msgspec.Struct, array_like=True, frozen=True, tag=3):
    """An ACL token, which grants the permissions of its policies, roles, and identities.

    ``policies`` and ``roles`` contain IDs. Timestamps are in Unix nanoseconds.

    :param secret_hash: the SHA-256 of the secret, used to look up a request's token. A token
        created by a login has no secret of its own, and stores :func:`identity_prefix` plus its
        accessor here.
    :param secret: the plaintext secret, or empty if only the hash is stored.
    :param created_ns: the creation time. In a command, 0 means the log entry's timestamp.
    :param lifetime_ns: a TTL that a command can set instead of ``expires_ns``. Always 0 once
        stored.
    :param expires_ns: the expiration time, or 0 for never.
    :param hash: a hash of the editable fields as of the last update. Deleting one of the token's
        policies doesn't change it.
    """

    accessor: str
    secret_hash: bytes
    secret: str
    description: str = ""
    policies: list[str] = []
    roles: list[str] = []
    service_identities: list[ServiceIdentity] = []
    node_identities: list[NodeIdentity] = []
    local: bool = False
    created_ns: int = 0
    lifetime_ns: int = 0
    expires_ns: int = 0
    hash: bytes = b""
    create_index: int = 0
    modify_index: int = 0

    @property
    def auth_method(self) -> str:
        """The auth method that created this token, or empty for an ordinary token."""
        if not self.secret_hash.startswith(IDENTITY_MARKER):
            return ""
        method = self.secret_hash.removeprefix(IDENTITY_MARKER).partition(b"/")[0]
        return method.decode(errors="replace")


Record = Token | Policy | Role
TOKENS, POLICIES, ROLES = "acl-tokens", "acl-policies", "acl-roles"
"""The three kinds of ACL records. The values are the names of Consul's tables."""
_KINDS: dict[type[Record], str] = {Token: TOKENS, Policy: POLICIES, Role: ROLES}


def kind_of(record: Record) -> str:
    """Return a record's kind: :data:`TOKENS`, :data:`POLICIES`, or :data:`ROLES`."""
    return _KINDS[type(record)]


def row_id(kind: str, id_: str) -> str:
    """Return an ID that is unique among the records of all kinds."""
    return f"{kind}/{id_}"


def row_id_of(record: Record) -> str:
    """Return a record's primary key, which is unique across tokens, policies, and roles."""
    return row_id(kind_of(record), record.accessor if isinstance(record, Token) else record.id)


def legacy_token_type(token: Token) -> str:
    """Return a token's type in Consul's legacy ACL system.

    This is ``management`` for an unmodified bootstrap token, and empty for any other.
    """
    return MANAGEMENT if token.hash == _digest(*_hash_inputs(token, MANAGEMENT)) else ""


def secret_hash(secret: str) -> bytes:
    """Hash a secret for token lookups.

    Secrets have 122 random bits, so they need neither a salt nor a slow hash function.
    """
    return sha256(secret.encode("utf-8", "surrogateescape")).digest()


def identity_prefix(auth_method: str) -> bytes:
    """Return the ``secret_hash`` prefix shared by an auth method's identities."""
    return IDENTITY_MARKER + auth_method.encode() + b"/"


def management_policy() -> Policy:
    """Create the built-in policy that allows everything.

    The rules match Consul's byte for byte, because Consul clients compare them.
    """
    prefix_rules = {
        f"{resource}_prefix": f'{resource}_prefix "" {{\n\tpolicy = "write"\n}}'
        for resource in _NAMED_RESOURCES
    }
    prefix_rules["service_prefix"] = (
        'service_prefix "" {\n\tpolicy = "write"\n\tintentions = "write"\n}'
    )
    scalar_rules = {
        resource: f'{resource} = "write"' for resource in ("acl", "keyring", "operator")
    }
    rules = "".join("\n" + text for _, text in sorted((prefix_rules | scalar_rules).items()))
    return Policy(MANAGEMENT_ID, "global-management", MANAGEMENT_DESCRIPTION, rules)


def anonymous_token() -> Token:
    """Create the anonymous token, which applies to requests that don't send one."""
    return with_hash(
        Token(ANONYMOUS_ID, secret_hash(ANONYMOUS_SECRET), ANONYMOUS_SECRET, ANONYMOUS_DESCRIPTION)
    )


def management_token(accessor: str, secret: str, description: str, *, store_secret: bool) -> Token:
    """Create a management token.

    :param store_secret: store the plaintext secret as well as its hash, so it can be shown later.
    """
    token = Token(
        accessor, secret_hash(secret), secret if store_secret else "", description, [MANAGEMENT_ID]
    )
    # Consul gives this token a legacy ACL type, which only affects its hash.
    return msgspec.structs.replace(token, hash=_digest(*_hash_inputs(token, MANAGEMENT)))


def resolve_timestamps(token: Token, timestamp_ms: int) -> Token:
    """Fill in a token's creation and expiration times if the command omitted them.

    :param timestamp_ms: the log entry's timestamp, in Unix milliseconds.
    """
    created_ns = token.created_ns or timestamp_ms * _NS_PER_MS
    expires_ns = created_ns + token.lifetime_ns if token.lifetime_ns else token.expires_ns
    return msgspec.structs.replace(
        token, created_ns=created_ns, lifetime_ns=0, expires_ns=expires_ns
    )


def with_hash(token: Token) -> Token:
    """Return a copy of a token with its ``hash`` recomputed."""
    return msgspec.structs.replace(token, hash=_digest(*_hash_inputs(token)))


def _hash_inputs(token: Token, *legacy_types: str) -> list[str]:
    scope = "local" if token.local else "global"
    return [
        token.description,
        *legacy_types,
        scope,
        *token.policies,
        *token.roles,
        *_identities(token),
    ]


def _identities(holder: Token | Role) -> list[str]:
    services = [
        text
        for identity in holder.service_identities
        for text in (identity.service_name, *identity.datacenters)
    ]
    return services + [
        text
        for identity in holder.node_identities
        for text in (identity.node_name, identity.datacenter)
    ]


def _digest(*texts: str) -> bytes:
    hasher = blake2b(digest_size=_HASH_BYTES)
    for text in texts:
        hasher.update(text.encode("utf-8", "surrogateescape"))
    return hasher.digest()
