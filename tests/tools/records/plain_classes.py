"""Turns dataclasses into plain classes in the copy of the sources that mypyc compiles.

mypyc can't compile the methods that ``dataclass`` generates at run time. The simulator creates a
message or a Ready in almost every step, so it would spend much of its time in the interpreter. The
plain classes have the same constructor, text, equality and hash, but they are not frozen. The
comparison in :mod:`tests.tools.records.compiled` shows that a schedule takes the same steps with
both.
"""

import ast

FROZEN = "dataclass(frozen=True, slots=True)"

METHODS = """
def __init__(self, {parameters}) -> None:
    {assignments}
    {check}
def __repr__(self) -> str:
    return f"{name}({shown})"
def __eq__(self, other: object) -> bool:
    return isinstance(other, {name}) and {equal}
def __hash__(self) -> int:
    return hash(({values},))
"""


def expand(source: str) -> str:
    """Return the source of a module, with the methods of its frozen dataclasses written out.

    :raises KeyError: if such a class has a base that is not a dataclass of the same module.
    """
    module = ast.parse(source)
    bodies: dict[str, list[ast.stmt]] = {}  # of each class, with what it inherits
    for node in module.body:
        if isinstance(node, ast.ClassDef) and [*map(ast.unparse, node.decorator_list)] == [FROZEN]:
            inherited = [line for base in node.bases for line in bodies[ast.unparse(base)]]
            bodies[node.name] = inherited + node.body
            node.decorator_list = []
            node.body = [line for line in node.body if not isinstance(line, ast.AnnAssign)]
            node.body += _methods(node.name, bodies[node.name])
    return ast.unparse(module)


def _methods(name: str, body: list[ast.stmt]) -> list[ast.stmt]:
    fields = {ast.unparse(line.target): line for line in body if isinstance(line, ast.AnnAssign)}
    defined = {line.name for line in body if isinstance(line, ast.FunctionDef)}
    text = METHODS.format(
        name=name,
        parameters=", ".join(map(ast.unparse, fields.values())),
        assignments="; ".join(f"self.{field} = {field}" for field in fields),
        check="self.__post_init__()" if "__post_init__" in defined else "",
        shown=", ".join(f"{field}={{self.{field}!r}}" for field in fields),
        equal=" and ".join(f"self.{field} == other.{field}" for field in fields),
        values=", ".join(f"self.{field}" for field in fields),
    )
    return ast.parse(text).body
