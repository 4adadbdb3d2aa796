"""A Sphinx extension that generates the navigation and the CLI and Python references.

Adding these at build time lets the pages in the repository remain plain Markdown.
"""

import posixpath
import re
from typing import Any

import click

from kvorum.cli.main import cli

NESTED_INDEXES = ("docs/internals/README", "raft/README")
"""Pages that the rest of their directory is nested under in the navigation."""

PYTHON_CLIENT = """
```{eval-rst}
.. highlight:: python

.. automethod:: kvorum::Client.get

.. automethod:: kvorum::Client.put
```

## Client

```{eval-rst}
.. autoclass:: kvorum.Client
   :members:
   :inherited-members:
   :exclude-members: get, put
```

## Other classes and functions

```{eval-rst}
.. automodule:: kvorum
   :members:
   :exclude-members: Client
   :inherited-members: tuple, BaseException

.. automodule:: kvorum.gunicorn
   :members: add_hooks

.. automodule:: kvorum.asgi
   :members: KvorumMiddleware

.. automodule:: kvorum.celery
   :members: install
```
"""


def setup(app: Any) -> None:
    """Register the extension with Sphinx."""
    app.connect("source-read", _complete_page)
    app.connect("autodoc-process-docstring", _omit_package_introduction)
    app.connect("autodoc-skip-member", _is_undocumented_field)


def _complete_page(app: Any, page: str, source: list[str]) -> None:
    if page == app.config.root_doc:
        source[0] += navigation(source[0])
    elif page in NESTED_INDEXES:
        source[0] += "\n```{toctree}\n:hidden:\n:glob:\n\n*\n```\n"
    elif page == "service/README":  # only needed as the package's description
        source[0] = "---\norphan: true\nnosearch: true\n---\n" + source[0]
    elif page == "docs/reference/python-client":
        source[0] += PYTHON_CLIENT
    elif page == "docs/reference/cli":
        top = click.Context(cli, info_name="kvorum", terminal_width=84, **cli.context_settings)
        source[0] += command_help(top)


def _omit_package_introduction(
    _app: Any, _kind: str, name: str, _member: Any, _options: Any, lines: list[str]
) -> None:
    """Drop the package's docstring, since the reference page has its own introduction."""
    if name == "kvorum":
        lines.clear()


def _is_undocumented_field(_app: Any, _kind: str, _name: str, member: Any, *_: Any) -> bool | None:
    """Skip the filler text of a named tuple's fields. None leaves the decision to Sphinx."""
    return str(member.__doc__).startswith("Alias for field") or None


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


def command_help(context: click.Context) -> str:
    """Return the ``--help`` of a command and of all its subcommands, as sections of Markdown."""
    level = "###" if context.command_path.count(" ") > 1 else "##"
    text = f"\n{level} {context.command_path}\n\n```text\n{context.get_help()}\n```\n"
    if isinstance(context.command, click.Group):
        for name in sorted(context.command.list_commands(context)):
            command = context.command.get_command(context, name)
            if command and not command.hidden:
                text += command_help(click.Context(command, context, name))
    return text
