"""Finds the certificate and the settings that a node has stored from its invitation.

An invitation contains a private key, so operators should not keep it. Later starts of the node use
the stored files instead.
"""

import os
from pathlib import Path

import msgspec

SETTINGS_FILE = "invitation.json"


def directory_for(data_dir: Path) -> Path:
    """The directory for the files of an invitation. It is outside the data directory if possible,
    so that a node that loses its data keeps its certificate.
    """
    beside, inside = data_dir.parent / f"{data_dir.name}-tls", data_dir / "tls"
    # In a container, only the data directory may be writable.
    return beside if os.access(beside, os.F_OK) or os.access(data_dir.parent, os.W_OK) else inside


def stored_settings(directory: Path) -> dict[str, str]:
    """The settings from the invitation in a directory; empty if there are none."""
    try:
        return msgspec.json.decode((directory / SETTINGS_FILE).read_bytes(), type=dict[str, str])
    except (OSError, ValueError):
        return {}
