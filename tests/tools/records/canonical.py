"""Python source without its spelling.

Texts that differ only in comments, docstrings or layout have the same canonical form. The form is
made from the syntax tree. ``ast.dump`` and ``ast.unparse`` write a tree differently in different
versions of Python; this form is the same in 3.11 to 3.14.
"""

import ast

SPELLING = {"ctx", "kind"}
"""Redundant fields: a name's place shows whether it is assigned, and ``u"a"`` is ``"a"``."""


def canonical(source: str | bytes) -> str:
    """The canonical form of a module, in ASCII.

    :raises SyntaxError: when the running version of Python can't parse the source.
    """
    return _form(ast.parse(source))


def _form(part: object) -> str:
    """The form of a node, of a list of nodes, or of a plain value."""
    if isinstance(part, list):
        return f"[{','.join(_form(one) for one in part if not _has_no_effect(one))}]"
    if not isinstance(part, ast.AST):
        return ascii(part)
    if isinstance(part, ast.JoinedStr):
        # 3.12 ends some f-strings with an empty text.
        part.values = [one for one in part.values if not isinstance(one, ast.Constant) or one.value]
    # Later versions have more fields. Code that earlier versions can parse leaves them empty.
    filled = {name: value for name, value in ast.iter_fields(part) if value is not None}
    forms = [f"{name}={_form(filled[name])}" for name in sorted(filled.keys() - SPELLING)]
    return f"{type(part).__name__}({','.join(form for form in forms if not form.endswith('=[]'))})"


def _has_no_effect(statement: object) -> bool:
    """Whether a statement is ``pass``, ``...`` or a docstring, also one of an attribute."""
    if isinstance(statement, ast.Expr):
        return isinstance(statement.value, ast.Constant)
    return isinstance(statement, ast.Pass)
