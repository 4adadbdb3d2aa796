"""Generates the API sections of the Python client reference from docstrings.

Signatures come from the source code, because each Python version prints annotations differently.
"""

import ast
import inspect
import re
from collections.abc import Iterator
from functools import cache, partial
from importlib import import_module
from itertools import pairwise
from pathlib import Path
from textwrap import dedent, indent
from typing import Any, NamedTuple

import kvorum
from kvorum.operations.keys import Keys
from tests.tools.pages.docstrings import to_markdown
from tests.tools.pages.introductions import with_introduction

PAGE = Path(__file__).parents[3] / "docs/reference/python-client.md"
INTEGRATIONS = ("asgi.KvorumMiddleware", "celery.install", "gunicorn.add_hooks")
_LISTED_FIRST = ("Client", "Entry", "settings", "Settings")
_NAMED_DEFAULT = re.compile(r"(?<= = )[A-Z_]+\b")
_Function = ast.FunctionDef | ast.AsyncFunctionDef


class Section(NamedTuple):
    """The documentation for one class, function, property, or type alias.

    :ivar name: the name relative to the package, such as ``Client.get``.
    """

    name: str
    signature: str
    docstring: str
    members: tuple["Section", ...] = ()

    @property
    def title(self) -> str:
        """The heading. Anchors ignore case, so ``Settings`` needs a prefix to get its own."""
        return f"class {self.name}" if self.signature.startswith("class ") else self.name

    def link(self, text: str) -> str:
        """Return a Markdown link to this section."""
        return f"[`{text}`](#{self.title.lower().replace('.', '').replace(' ', '-')})"


def render() -> str:
    """Return the text of the page."""
    names = dict.fromkeys([*_LISTED_FIRST, *kvorum.__all__, *INTEGRATIONS])
    sections = [_describe(name) for name in names]
    by_name = {each.name: each for section in sections for each in (section, *section.members)}

    def link(scope: str, name: str) -> str:
        target = by_name.get(f"{scope}.{name}") or by_name.get(name.removeprefix("kvorum."))
        return target.link(name) if target else f"`{name}`"

    blocks = ["## Classes and functions", ",\n".join(each.link(each.name) for each in sections)]
    for section in sections:
        for each in (section, *section.members):
            blocks += [
                f"{'##' if each is section else '###'} {each.title}",
                f"```python\n{each.signature}\n```",
                to_markdown(each.docstring, partial(link, section.name)),
            ]
            if len(each.members) > 1:
                links = (member.link(member.name.rpartition(".")[2]) for member in each.members)
                blocks += ["**Methods and properties**", ",\n".join(links)]
    return with_introduction(PAGE, "\n\n".join(blocks))


def _describe(name: str) -> Section:
    module, _, attribute = f"kvorum.{name}".rpartition(".")
    subject = getattr(import_module(module), attribute)
    if inspect.isclass(subject):
        return _describe_class(name, subject)
    if inspect.isfunction(subject):
        return _describe_function(name, subject.__module__, _definition(subject))
    for node, following in pairwise(_statements(kvorum._LAZY_IMPORTS[name])):
        match node, following:
            case ast.Assign([ast.Name(alias)]), ast.Expr(ast.Constant(str(text))) if alias == name:
                return Section(name, ast.unparse(node), inspect.cleandoc(text))
    raise LookupError(f"kvorum.{name} has no docstring")


def _describe_class(name: str, subject: type) -> Section:
    node = _definition(subject)
    bases = [ast.unparse(base) for base in node.bases]
    if subject is kvorum.Client:
        bases = []  # its mixins are an implementation detail
    lines = [f"class {node.name}({', '.join(bases)}):" if bases else f"class {node.name}:"]
    members: dict[str, Section] = {}
    for module, child in _class_body(subject):
        if isinstance(child, ast.AnnAssign) and not ast.unparse(child).startswith("_"):
            lines.append(f"    {ast.get_source_segment(_source(module), child)}")
        elif isinstance(child, _Function) and child.name not in members:
            members[child.name] = _describe_function(f"{name}.{child.name}", module, child)
    docstring = ast.get_docstring(node) or ""
    if name in {"Client", *INTEGRATIONS}:  # applications don't call the other constructors
        lines.append(indent(members["__init__"].signature, "    "))
    public = tuple(member for key, member in members.items() if not key.startswith("_"))
    return Section(name, "\n".join(lines).removesuffix(":"), docstring, public)


def _class_body(subject: type) -> Iterator[tuple[str, ast.stmt]]:
    """Yield a class's statements with their modules, including those of its non-public bases."""
    # Most readers are looking for get() and put(), so start with the client's Keys mixin.
    for base in sorted(subject.__mro__, key=lambda each: each is not Keys):
        if base is not subject and base.__name__ in kvorum.__all__:
            return
        if base.__module__.startswith("kvorum."):
            yield from ((base.__module__, child) for child in _definition(base).body)


def _describe_function(name: str, module: str, node: _Function) -> Section:
    first_line = min(each.lineno for each in (node, *node.decorator_list))
    header = _source(module).splitlines()[first_line - 1 : node.body[0].lineno - 1]
    signature = dedent("\n".join(line.partition("  # ")[0] for line in header))
    constants = vars(import_module(module))
    signature = _NAMED_DEFAULT.sub(lambda match: repr(constants[match[0]]), signature)
    return Section(name, signature.rstrip().removesuffix(":"), ast.get_docstring(node) or "")


def _definition(subject: Any) -> Any:
    """Return the syntax tree of a module-level class or function."""
    statements = _statements(subject.__module__)
    return next(node for node in statements if getattr(node, "name", "") == subject.__name__)


@cache
def _statements(module: str) -> list[ast.stmt]:
    return ast.parse(_source(module)).body


@cache
def _source(module: str) -> str:
    return inspect.getsource(import_module(module))
