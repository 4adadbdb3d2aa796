"""Looks up the subject (the ``sub`` claim) behind a login identity."""

from sqlite3 import Connection

from service.domain.acl.records import TOKENS, Token, row_id
from service.domain.levels import REVOCATION_LEVEL, REVOKED_IDENTITIES_LEVEL
from service.store.disk import engine
from service.store.rows import acl as acl_rows


def subject_of(connection: Connection, id_: str) -> str | None:
    """Return an identity's subject, or None if it hasn't logged in since the upgrade to level 7."""
    if engine.level(connection) < REVOCATION_LEVEL:
        return None
    query = "SELECT subject FROM identity_subjects WHERE token = ?"
    row = connection.execute(query, (id_,)).fetchone()
    return row[0] if row else None


def have_same_subject(connection: Connection, accessor: str, other: str) -> bool:
    """Return whether two accessors are identities with the same auth method and known subject."""

    def describe(id_: str) -> tuple[str, str] | None:
        token = acl_rows.find(connection, id_)
        subject = subject_of(connection, id_)
        return (token.auth_method, subject) if isinstance(token, Token) and subject else None

    first = describe(row_id(TOKENS, accessor))
    return first is not None and first == describe(row_id(TOKENS, other))


def is_revoked(connection: Connection, accessor: str) -> bool:
    """Return whether a signing key or binding rule behind an identity's latest login is gone."""
    if engine.level(connection) < REVOKED_IDENTITIES_LEVEL:
        return False
    query = "SELECT 1 FROM identity_subjects WHERE token = ? AND is_revoked"
    return connection.execute(query, (row_id(TOKENS, accessor),)).fetchone() is not None


def logged_in_identities(connection: Connection, accessor: str) -> list[str]:
    """Return the accessors under which an identity's subject is logged in to its auth method."""
    query = """SELECT token FROM identity_subjects WHERE subject = ?
        AND EXISTS (SELECT 1 FROM token_secrets WHERE token = identity_subjects.token)"""
    subject = subject_of(connection, row_id(TOKENS, accessor))
    rows = connection.execute(query, (subject,)).fetchall()
    accessors = (id_.removeprefix(f"{TOKENS}/") for (id_,) in rows)
    return [other for other in accessors if have_same_subject(connection, accessor, other)]
