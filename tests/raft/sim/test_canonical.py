"""A digest of source code changes with what the code does, and with nothing else."""

import ast
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.tools.records import files as records
from tests.tools.records.canonical import canonical

CODE = '''
"""Ballots, counted."""

from collections.abc import Iterable
from dataclasses import dataclass, field

# The quorum of an empty set is nothing.
MAJORITY = 2
"""Of three."""


@dataclass(frozen=True)
class Ballot:
    """One vote."""

    term: int = 1
    """Since when it is valid."""
    names: list[str] = field(default_factory=list)


class Refused(Exception):
    """The ballot is not valid."""


def count(ballots: Iterable[Ballot], *, least: int = MAJORITY, width: int = 4) -> str:
    """How many ballots there are, as a text."""
    found = [ballot for ballot in ballots if not ballot.names or ballot.term >= 1]
    total = len(found) - (least - 1) - 0
    if total < 0:
        raise Refused("too few", -total)
    match total:
        case 0 | 1:
            label = f"{total!r:>{width}}: it's {'few'}" ""
        case _:
            label = u"many"
    found.clear()
    return label
'''
"""It has what versions of Python parse differently, such as f-strings with a width and ``u""``."""

DIGEST = "96196f35c613d52f"
"""The digest of CODE as ``ballots.py``, the same in every version of Python."""

RESPELLED = """
from collections.abc import (
    Iterable,
)
from dataclasses import dataclass, field
MAJORITY = (2)  # type: int

@dataclass(frozen=True,)
class Ballot:
    term: int = 0x1
    names: list[str] = field(
        default_factory=list
    )
class Refused(Exception): ...

def count(
    ballots: Iterable[Ballot], *,
    least: int = MAJORITY, width: int = 4,
) -> str:
    found = [
        ballot
        for ballot in ballots
        if (not ballot.names) or (ballot.term >= 1)
    ]
    total = ((len(found) - (least - 1)) \\
        - 0)
    if total < 0: raise Refused('too ' 'few', -total)
    match (total):
        case 0 | 1:
            label = (f'{total!r:>{width}}: '
                     f"it's {'few'}")
        case _: label = 'many'
    found.clear(); return label
"""
"""CODE with other line breaks, quotes and parentheses, and without comments and docstrings."""

CHANGES = {
    "a constant": ("MAJORITY = 2", "MAJORITY = 3"),
    "the type of a constant": ("term: int = 1", "term: int = True"),
    "a text": ("too few", "too  few"),
    "a name": ("found.clear()", "ballots.clear()"),
    "an attribute": ("found.clear()", "found.copy()"),
    "an operator": ("term >= 1", "term > 1"),
    "a sign": ("-total", "total"),
    "and for or": ("names or", "names and"),
    "a negation": ("if not ballot", "if ballot"),
    "parentheses that change the order": ("(least - 1) - 0", "(least - 1 - 0)"),
    "a default": ("width: int = 4", "width: int = 5"),
    "a default that is no more": ("width: int = 4", "width: int"),
    "parameters by position": ("*, least", "least"),
    "a decorator": ("@dataclass(frozen=True)\n", ""),
    "an argument of a decorator": ("frozen=True", "frozen=False"),
    "a base class": ("Refused(Exception)", "Refused(ValueError)"),
    "an import": ("import Iterable", "import Sequence as Iterable"),
    "a conversion in an f-string": ("!r:>", "!s:>"),
    "a format in an f-string": (":>{", ":<{"),
    "a pattern": ("0 | 1", "0 | 2"),
    "a statement less": ("    found.clear()\n", ""),
    "a statement elsewhere": ("    found.clear()\n", "            found.clear()\n"),
    "a result that is not returned": ("return label", "label"),
}


def is_text(statement: ast.stmt) -> bool:
    """Whether a statement is a docstring."""
    return isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Constant)


def laid_out_anew(source: str) -> str:
    """The source without comments, each statement on one line."""
    return ast.unparse(ast.parse(source))


def bare(source: str) -> str:
    """The source without comments and docstrings, each statement on one line."""
    tree = ast.parse(source)
    for node in ast.walk(tree):
        if isinstance(node, ast.Module | ast.ClassDef | ast.FunctionDef):
            node.body = [one for one in node.body if not is_text(one)] or [ast.Pass()]
    return ast.unparse(tree)


def digest_of(folder: Path, texts: dict[str, str]) -> str:
    """The digest of a package with these files."""
    for name, text in texts.items():
        (folder / name).write_text(text, encoding="utf-8")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(records, "PACKAGE", folder)
        return records.digest(folder / name for name in texts)


def test_the_digest_is_the_same_everywhere(tmp_path: Path) -> None:
    """Every version of Python gives a text the digest that is written here."""
    assert digest_of(tmp_path, {"ballots.py": CODE}) == DIGEST


@pytest.mark.parametrize("respelled", [RESPELLED, laid_out_anew(CODE), bare(CODE)])
def test_spelling_does_not_count(respelled: str) -> None:
    """Other line breaks, quotes and parentheses, and no comments or docstrings, keep the form."""
    assert canonical(respelled) == canonical(CODE)


@pytest.mark.parametrize("respell", [laid_out_anew, bare])
def test_the_core_may_be_respelled(respell: Callable[[str], str], tmp_path: Path) -> None:
    """The core keeps its digest when its files are laid out anew, and without docstrings."""
    (tmp_path / "core").mkdir()
    files = (records.PACKAGE / "core").glob("*.py")
    texts = {f"core/{path.name}": respell(path.read_text(encoding="utf-8")) for path in files}
    assert digest_of(tmp_path, texts) == records.core_digest()


@pytest.mark.parametrize(("old", "new"), CHANGES.values(), ids=CHANGES)
def test_behaviour_counts(old: str, new: str) -> None:
    """Each small change of what the code does gives another form."""
    assert CODE.count(old) == 1
    assert canonical(CODE.replace(old, new)) != canonical(CODE)


def test_names_and_borders_of_files_count(tmp_path: Path) -> None:
    """A file with another name, and a statement that moves to the next file, are other digests."""
    packages = (
        {"a.py": "x = 1", "b.py": "y = 2"},
        {"a.py": "x = 1", "c.py": "y = 2"},
        {"a.py": "x = 1\ny = 2", "b.py": ""},
    )
    assert len({digest_of(tmp_path, texts) for texts in packages}) == len(packages)
