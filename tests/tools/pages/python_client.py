"""Generates the API sections of the Python client reference from docstrings.

Signatures come from the source code, because each Python version prints annotations differently.
"""

import ast
import inspect
import re
from collections.abc import Iterator, Mapping
from dataclasses import fields
from functools import cache, partial
from importlib import import_module
from itertools import pairwise
from pathlib import Path
from typing import Any, NamedTuple

import kvorum
from kvorum.history.records import Attribution
from kvorum.operations.keys import Keys
from tests.tools.pages.docstrings import to_markdown
from tests.tools.pages.introductions import with_introduction

PAGE = Path(__file__).parents[3] / "docs/reference/python-client.md"
INTEGRATIONS = ("asgi.KvorumMiddleware", "celery.install", "gunicorn.add_hooks")
_LISTED_FIRST = ("Client", "Entry", "settings", "Settings")
_COMMON_PARAMETERS = ("at", "idempotency_key")
"""Parameters that the page's introduction covers, so signatures omit their types."""
_SEE_GET = re.compile(r"^:param \w+: see :meth:`[^`]*\bget>?`\.$\n?", re.MULTILINE)
_ATTRIBUTE = re.compile(r"^:(?:ivar|param) (\w+):", re.MULTILINE)
_INPUTS = ("Content", "Entry", "IdempotencyKey", "Timings")
"""The records that applications construct. The defaults of the others are of no use to them."""
_LINE_LENGTH = 88
_LINKED_MEMBERS_MIN = 10
_Function = ast.FunctionDef | ast.AsyncFunctionDef


class Section(NamedTuple):
    """The documentation for one class, function, property, or type alias.

    :ivar name: the name relative to the package, such as ``Client.get``.
    :ivar types: the types of a class's attributes.
    """

    name: str
    signature: str
    docstring: str
    members: tuple["Section", ...] = ()
    types: Mapping[str, str] = {}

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
            blocks.append(f"{'##' if each is section else '###'} {each.title}")
            if each.signature != each.title:
                blocks.append(_code(each.signature))
            blocks.append(to_markdown(each.docstring, partial(link, section.name), each.types))
            if len(each.members) >= _LINKED_MEMBERS_MIN:
                links = (member.link(member.name.rpartition(".")[2]) for member in each.members)
                blocks += ["**Methods and properties**", ",\n".join(links)]
    return with_introduction(PAGE, "\n\n".join(blocks))


def _code(signature: str) -> str:
    return f"```python\n{signature}\n```" if "\n" in signature else f"`{signature}`"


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
    types: dict[str, str] = {}
    members: dict[str, Section] = {}
    for module, child in _class_body(subject):
        if isinstance(child, ast.AnnAssign) and not ast.unparse(child).startswith("_"):
            default = f" = {ast.unparse(child.value)}" if child.value and name in _INPUTS else ""
            types[ast.unparse(child.target)] = ast.unparse(child.annotation) + default
        elif isinstance(child, _Function) and child.name not in members:
            members[child.name] = _describe_function(f"{name}.{child.name}", module, child)
    bases = ", ".join(ast.unparse(base) for base in node.bases)
    signature = f"class {node.name}({bases})" if bases else f"class {node.name}"
    if name in {"Client", *INTEGRATIONS}:  # applications don't call the other constructors
        signature = members["__init__"].signature.replace("__init__", f"class {node.name}")
    docstring = ast.get_docstring(node) or ""
    if issubclass(subject, Attribution):
        # The base class isn't public, so Change stands in for it.
        if subject is kvorum.Change:
            docstring += "\n" + inspect.cleandoc(Attribution.__doc__ or "").partition("\n\n")[2]
        else:
            inherited = [field.name for field in fields(Attribution)]
            types = {key: value for key, value in types.items() if key not in inherited}
            note = f"It also has the attributes of :class:`Change` from ``{inherited[0]}`` onward."
            docstring = docstring.replace("\n\n", f" {note}\n\n", 1)
    docstring = _with_all_attributes(docstring, list(types))
    public = tuple(member for key, member in members.items() if not key.startswith("_"))
    return Section(name, signature, docstring, public, types)


def _with_all_attributes(docstring: str, names: list[str]) -> str:
    """Return ``docstring`` with an ``:ivar:`` field for each of ``names``, in that order."""
    if not names:
        return docstring
    description, *parts = _ATTRIBUTE.split(docstring)
    texts = dict.fromkeys(names, "") | dict(zip(parts[::2], parts[1::2], strict=True))
    lines = (f":ivar {name}: {text.strip()}\n" for name, text in texts.items())
    return f"{description.rstrip()}\n\n{''.join(lines)}"


def _class_body(subject: type) -> Iterator[tuple[str, ast.stmt]]:
    """Yield a class's statements with their modules, including those of its non-public bases."""
    # Most readers are looking for get() and put(), so start with the client's Keys mixin.
    for base in sorted(subject.__mro__, key=lambda each: each is not Keys):
        if base is not subject and base.__name__ in kvorum.__all__:
            return
        if base.__module__.startswith("kvorum."):
            yield from ((base.__module__, child) for child in _definition(base).body)


def _describe_function(name: str, module: str, node: _Function) -> Section:
    docstring = _SEE_GET.sub("", ast.get_docstring(node) or "")
    result = ast.unparse(node.returns).strip("'") if node.returns else "None"
    decorators = [ast.unparse(each) for each in node.decorator_list]
    if "property" in decorators:
        return Section(name, f"{node.name}: {result}", docstring)
    start = f"{name if 'classmethod' in decorators else node.name}("
    end = ")" if result == "None" else f") -> {result}"
    parameters = list(_parameters(module, node.args))
    signature = start + ", ".join(parameters) + end
    if len(signature) > _LINE_LENGTH:
        signature = start + "".join(f"\n    {each}," for each in parameters) + f"\n{end}"
    return Section(name, signature, docstring)


def _parameters(module: str, arguments: ast.arguments) -> Iterator[str]:
    """Yield a function's parameters as a caller sees them, without types that defaults imply."""

    def describe(argument: ast.arg, default: ast.expr | None = None) -> str:
        text = ast.unparse(argument)
        if default is None:
            return text
        value = ast.get_source_segment(_source(module), default) or ""
        if isinstance(default, ast.Name):
            value = repr(vars(import_module(module))[value])
        is_evident = text == f"{argument.arg}: {type(ast.literal_eval(value)).__name__}"
        if is_evident or argument.arg in _COMMON_PARAMETERS:
            return f"{argument.arg}={value}"
        return f"{text} = {value}".replace(" | None = None", " = None")

    positional = [*arguments.posonlyargs, *arguments.args]
    defaults = [None] * (len(positional) - len(arguments.defaults)) + [*arguments.defaults]
    for argument, default in zip(positional, defaults, strict=True):
        if argument.arg not in {"self", "cls"}:
            yield describe(argument, default)
        if argument in arguments.posonlyargs[-1:]:
            yield "/"
    if arguments.vararg or arguments.kwonlyargs:
        yield f"*{describe(arguments.vararg)}" if arguments.vararg else "*"
    yield from map(describe, arguments.kwonlyargs, arguments.kw_defaults)
    if arguments.kwarg:
        yield f"**{describe(arguments.kwarg)}"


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
