"""Regenerate the checked-in reference pages from the code."""

import argparse
from pathlib import Path

from tests.tools.pages import commands, library, metrics, python_client, settings

TOP = Path(__file__).parents[3]


def main() -> None:
    """Write all files."""
    argparse.ArgumentParser(description=__doc__).parse_args()
    for path, text in {
        TOP / "docs/reference/configuration.md": settings.reference(),
        TOP / "docs/reference/metrics.md": metrics.page(),
        TOP / "docker/settings.yml": settings.variables(),
        library.PAGE: library.render(),
        commands.PAGE: commands.render(),
        python_client.PAGE: python_client.render(),
    }.items():
        path.write_text(text, encoding="utf-8")
