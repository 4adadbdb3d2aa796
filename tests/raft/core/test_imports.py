"""Tests that keep I/O, clocks, and other nondeterminism out of the Raft core."""

import ast
from pathlib import Path

import pytest

import raft.core

ALLOWED = {"collections", "collections.abc", "dataclasses", "enum", "json", "math", "typing"}
OWN = ("raft.core", "raft.config", "raft.errors")
CORE = Path(raft.core.__path__[0])
FILES = [*sorted(CORE.glob("*.py")), CORE.parent / "config.py", CORE.parent / "errors.py"]


def imported(file: Path) -> set[str]:
    """Return every module that a file imports, including nested imports."""
    found = set()
    for node in ast.walk(ast.parse(file.read_text())):
        if isinstance(node, ast.Import):
            found.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            found.add(node.module or "")
    return found


@pytest.mark.parametrize("file", FILES, ids=lambda file: file.stem)
def test_the_core_imports_only_allowed_modules(file: Path) -> None:
    foreign = {name for name in imported(file) if name not in ALLOWED and not name.startswith(OWN)}
    assert foreign == set()


@pytest.mark.parametrize("file", FILES, ids=lambda file: file.stem)
def test_the_core_calls_no_builtin_with_io_or_varying_results(file: Path) -> None:
    names = {
        node.func.id
        for node in ast.walk(ast.parse(file.read_text()))
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Name)
    }
    assert names.isdisjoint(
        {"open", "print", "input", "eval", "exec", "hash", "id", "__import__", "vars", "globals"}
    )
