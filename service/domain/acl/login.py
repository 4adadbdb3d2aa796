"""Commands for auth methods, binding rules, and logins (see docs/design/security.md).

An *identity* is the token record that represents a user or workload. Each *login* adds a
short-lived secret to an identity.
"""

from typing import Annotated

import msgspec

from service.domain.acl.records import Token, identity_prefix, with_hash
from service.domain.origin import NO_ORIGIN, Origin
from service.domain.redaction import Redacted

LIFETIME_MS_MIN = 60_000
LIFETIME_MS_MAX = 24 * 3_600_000
ALL_SOURCES = "*"
"""In ``SetAuthRecord.revokes``, matches every login of the auth method."""


class SetAuthRecord(Redacted, msgspec.Struct, array_like=True, frozen=True, tag=90):
    """Store or delete an auth method or one of its binding rules.

    Deleting a method also deletes its rules, identities, and logins.

    :param rule: a binding rule ID, or empty for the method itself.
    :param document: JSON that a worker has validated, or None to delete the record.
    :param must_exist: do nothing if the record doesn't exist.
    :param revokes: signing key fingerprints and binding rule IDs. Any login that relied on one of
        them is revoked.
    :param seen_index: the record's modify index when ``revokes`` was computed, or 0 if it didn't
        exist. The command is a no-op if the record has changed since. None skips this check.
    """

    method: str
    rule: str
    document: bytes | None
    must_exist: bool = False
    origin: Origin = NO_ORIGIN
    revokes: list[str] = []
    seen_index: int | None = None


class LogIn(Redacted, msgspec.Struct, array_like=True, frozen=True, tag=91):
    """Add a secret to an identity, creating the identity if necessary.

    :param seen_index: the last-modified index of the auth methods, binding rules, and roles that
        the worker used to verify the JWT. The command is a no-op if any of them has changed since.
    :param roles: the IDs of the identity's roles.
    :param lifetime_ms: the secret's TTL, measured from the log entry's timestamp.
    :param subject: the verified ``sub`` claim. Level 6 nodes leave this empty.
    :param sources: the fingerprint of the JWT's signing key, and the IDs of the binding rules that
        granted the roles. Level 6 nodes leave this empty.
    """

    seen_index: int
    method: str
    accessor: str
    description: str
    roles: list[str]
    secret_hash: bytes
    lifetime_ms: Annotated[int, msgspec.Meta(ge=LIFETIME_MS_MIN, le=LIFETIME_MS_MAX)]
    subject: str = ""
    sources: list[str] = []

    def identity(self, index: int, timestamp_ms: int) -> Token:
        """Build the identity's token record for a log entry with this index and timestamp."""
        token = Token(
            self.accessor,
            identity_prefix(self.method) + self.accessor.encode(),
            "",
            self.description,
            roles=self.roles,
            local=True,
            created_ns=timestamp_ms * 1_000_000,
            create_index=index,
            modify_index=index,
        )
        return with_hash(token)


class LogOut(Redacted, msgspec.Struct, array_like=True, frozen=True, tag=92):
    """Revoke the secret of one login."""

    secret_hash: bytes


class ReapLogins(Redacted, msgspec.Struct, array_like=True, frozen=True, tag=93):
    """Remove expired logins and unused identities. Only the leader proposes this command.

    :param until_ms: the latest expiry to remove, in Unix milliseconds.
    """

    until_ms: Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]


class RevokeSubject(Redacted, msgspec.Struct, array_like=True, frozen=True, tag=94):
    """Delete a subject's identities in the given auth methods, along with their logins.

    Identities with no stored subject could belong to anyone, so their logins are revoked too.
    """

    subject: str
    methods: list[str]
    origin: Origin = NO_ORIGIN


class EvictLogins(Redacted, msgspec.Struct, array_like=True, frozen=True, tag=95):
    """Revoke an identity's ``count`` oldest logins if it still has at least ``limit``."""

    accessor: str
    limit: int
    count: Annotated[int, msgspec.Meta(ge=1, le=2**63 - 1)]


LoginCommand = SetAuthRecord | LogIn | LogOut | ReapLogins | RevokeSubject | EvictLogins
