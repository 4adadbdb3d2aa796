"""Files that a node saves from its invitation to join a cluster.

An invitation contains a private key, so operators should discard it after the first start. From
then on, the node uses the saved certificate and settings. The same directory holds the signing key
that the node generates for itself (see :mod:`service.agent.membership.node_keys`).
"""

import os
import secrets
from pathlib import Path

import msgspec

from service.process.files import replace_file

SETTINGS_FILE = "invitation.json"
SECRET_FILE = "node.secret"  # noqa: S105 - the name of a file
"""The node's signing key, stored next to its TLS key."""
VIEW_FILE = "members.json"
"""The last known membership, in the data directory. See :mod:`service.agent.membership.trust`."""


def directory_for(data_dir: Path) -> Path:
    """Return the directory for an invitation's files.

    A directory that already holds an invitation wins. Otherwise, prefer one outside the data
    directory, so that a node that loses its data still has its certificate.
    """
    sibling = data_dir.parent / f"{data_dir.name}-tls"
    subdirectory = data_dir / "tls"
    for candidate in (sibling, subdirectory):
        if os.access(candidate / SETTINGS_FILE, os.F_OK):
            return candidate
    # In a container, the data directory may be the only writable location.
    return (
        sibling
        if os.access(sibling, os.F_OK) or os.access(data_dir.parent, os.W_OK)
        else subdirectory
    )


def peers_file(directory: Path, name: str) -> Path:
    """Return where a cluster's first node lists its peers, given the directory of its TLS key."""
    return directory / f"{name}.peers"


def stored_settings(directory: Path) -> dict[str, str]:
    """Return the settings saved from an invitation, or an empty dict if there are none."""
    try:
        return msgspec.json.decode((directory / SETTINGS_FILE).read_bytes(), type=dict[str, str])
    except (OSError, ValueError):
        return {}


def ensure_secret(directory: Path) -> None:
    """Generate the node's signing key if it doesn't exist yet.

    The file is synced to disk, because the cluster rejects a node that has lost this key.

    :raises OSError: if the write fails.
    """
    path = directory / SECRET_FILE
    if not path.exists():
        replace_file(path, secrets.token_hex(32).encode())
