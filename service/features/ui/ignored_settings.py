"""Detects security settings that haven't taken effect, for the cluster overview.

A node enforces ACL settings that changed since its last start
(:mod:`service.agent.tasks.acl_switch`). This covers the rest, such as settings that an earlier
release ignored, or those of a new member.
"""

from sqlite3 import Connection

from service.agent.tasks.acl_maintenance import INITIAL_DESCRIPTION
from service.domain.stored_texts.changes import acl_switched
from service.features.history.rows import read_summary
from service.settings import Settings
from service.store.rows import acl as acl_rows
from service.store.rows import internal_values
from service.store.rows.acl import AclMode


def find(settings: Settings, connection: Connection) -> AclMode | None:
    """Return the mode that the settings ask for if it's not in effect, and nobody chose that."""
    denies = settings.acl_default_policy == "deny"
    wanted = AclMode(settings.acl_enabled or denies, denies)
    mode = acl_rows.read_mode(connection)
    if mode is None or mode.strictness >= wanted.strictness or _was_chosen(connection, mode):
        return None
    return wanted


def replaced_tokens(hashes: list[bytes], connection: Connection) -> list[str]:
    """Return the accessors of the initial management tokens that still have these secret hashes.

    An operator who wants to keep one can change its description.
    """
    tokens = (acl_rows.find_token(connection, hashed) for hashed in hashes)
    return [it.accessor for it in tokens if it and it.description == INITIAL_DESCRIPTION]


def _was_chosen(connection: Connection, mode: AclMode) -> bool:
    """Return whether a command set the mode, rather than the settings of a new cluster."""
    if internal_values.find(internal_values.ACL_MODE_CHOSEN, connection) is not None:
        return True
    # Releases before 3.0 don't store that value. However, `acl disable` sets only one part of the
    # mode, and every command that changes it is in the history for as long as that's retained.
    index, *others = acl_rows.mode_indexes(connection)
    summary = acl_switched(enabled=mode.enabled, denies=mode.denies)
    return bool(others) or read_summary(connection, index) == summary
