"""A Sphinx extension that generates the navigation.

Adding it at build time lets the pages in the repository remain plain Markdown.
"""

import posixpath
import re
from typing import Any

NESTED_INDEX = "raft/README"
"""The page that the rest of its directory is nested under in the navigation."""


def setup(app: Any) -> None:
    """Register the extension with Sphinx."""
    app.connect("source-read", _complete_page)


def _complete_page(app: Any, page: str, source: list[str]) -> None:
    if page == app.config.root_doc:
        source[0] += navigation(source[0])
    elif page == NESTED_INDEX:
        source[0] += "\n```{toctree}\n:hidden:\n:glob:\n\n*\n```\n"
    elif page == "service/README":  # only needed as the package's description
        source[0] = "---\norphan: true\nnosearch: true\n---\n" + source[0]


def navigation(index: str) -> str:
    """Build a table of contents from the links in each section of ``docs/README.md``.

    Sphinx reports any page that's missing from it.

    :param index: the contents of ``docs/README.md``.
    """
    lines = []
    for section in index.split("\n## ")[1:]:
        caption = section.partition("\n")[0]
        lines += ["", "```{toctree}", ":hidden:", f":caption: {caption}", ""]
        for title, path in re.findall(r"\[([^]]+)\]\(([^)]+)\.md\)", section):
            lines.append(f"{title} <{posixpath.normpath(f'/docs/{path}')}>")
        lines.append("```\n")
    return "\n".join(lines)
