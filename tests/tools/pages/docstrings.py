"""Converts the subset of reStructuredText that our docstrings use to Markdown."""

import re
from collections.abc import Callable, Mapping
from itertools import groupby
from textwrap import dedent, indent

_EXAMPLE = re.compile(r"(?<=:):\n\n((?: {4}.*\n|\n)+)")
_FIELD = re.compile(r"^:(\w+) ?([^:\n]*):\s", re.MULTILINE)
_INLINE = re.compile(r"``(?P<code>.+?)``|:\w+:`(?:~|[^`<]+<)?(?P<name>[^`>]+)>?`", re.DOTALL)
_FIELD_TITLES = {
    "param": "Parameters",
    "ivar": "Attributes",
    "cvar": "Attributes",
    "return": "Returns",
    "returns": "Returns",
    "raises": "Raises",
}
_INLINE_TITLES = ("Returns", "Raises")
"""The titles that read as the start of a sentence, so a single item needs no list."""


def to_markdown(docstring: str, link: Callable[[str], str], types: Mapping[str, str]) -> str:
    """Convert a dedented docstring.

    :param link: returns the Markdown for a cross-reference to a Python name.
    :param types: the types to show next to the names of attributes.
    """

    def inline(match: re.Match[str]) -> str:
        return link(match["name"]) if match["name"] else f"`{' '.join(match['code'].split())}`"

    description, *parts = _FIELD.split(_INLINE.sub(inline, docstring) + "\n")
    description = _EXAMPLE.sub(
        lambda match: f"\n\n```python\n{dedent(match[1]).strip()}\n```\n\n", description
    )
    blocks = [description.strip()]
    fields = zip(parts[::3], parts[1::3], parts[2::3], strict=True)
    for title, group in groupby(fields, lambda field: _FIELD_TITLES[field[0]]):
        items = []
        for kind, name, text in group:
            label = link(name) if kind == "raises" else f"`{name}`"
            if name in types:
                label += f" (`{types[name]}`)"
            separator = " " if kind == "raises" else ": "
            items.append(separator.join(filter(None, (name and label, text.strip()))))
        if title in _INLINE_TITLES and len(items) == 1:
            blocks.append(f"**{title}** {' '.join(items[0].split())}")
        else:
            blocks += [f"**{title}**", "\n".join(map(_list_item, items))]
    return "\n\n".join(blocks)


def _list_item(text: str) -> str:
    first_line, _, rest = text.partition("\n")
    return f"- {first_line}\n{indent(dedent(rest), '  ')}".rstrip()
