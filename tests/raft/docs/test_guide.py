"""Tests that run the guide's code samples in order and check their output against the comments."""

import ast
import asyncio
import builtins
import codeop
import importlib.util
import inspect
import os
import re
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import raft
from raft.testing.contracts.machine import StateMachineContract

pytestmark = pytest.mark.slow

pytest.importorskip("raft.storage.dbapi")
pytest.importorskip("httptools")

PAGES = [
    Path(raft.__file__).parent / name
    for name in ("README.md", "RECOVERY.md", "DESIGN.md", "DIVERGENCES.md")
]
PAGE, RECOVERY_PAGE = PAGES[:2]
BLOCK = re.compile(r"^```python\n(.*?)^```$", re.DOTALL | re.MULTILINE)
PROMISE = re.compile(r"^(?P<indent> *)print\(.*\)  # (?P<expected>.*)$", re.MULTILINE)
PORTS = range(7101, 7106)


def free_ports(count: int) -> list[int]:
    """Find free ports below the ephemeral range. Each test process starts at a different offset."""
    found: list[int] = []
    for port in range(10_000 + os.getpid() * 50 % 20_000, 32_000):
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) and len(found) < count:
                found.append(port)
        if len(found) == count:
            return found
    raise OSError("no free ports")


@pytest.fixture
def blocks() -> list[str]:
    """Return the code samples, with their ports replaced by free ones."""
    found = BLOCK.findall(
        "".join(page.read_text(encoding="utf-8") for page in (PAGE, RECOVERY_PAGE))
    )
    for told, free in zip(PORTS, free_ports(len(PORTS)), strict=True):
        found = [block.replace(str(told), str(free)) for block in found]
    return found


@pytest.fixture
def printed(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[str]]:
    """Capture the lines that the samples print."""
    lines: list[str] = []
    monkeypatch.setattr(builtins, "print", lambda *values: lines.append(" ".join(map(str, values))))
    return lines


def test_the_code_samples_print_what_their_comments_say(
    blocks: list[str], printed: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    session: dict[str, Any] = {"__name__": "guide"}

    async def run() -> None:
        for number, block in enumerate(blocks):
            del printed[:]
            code = compile(block, f"sample {number}", "exec", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
            result = eval(code, session)
            if inspect.isawaitable(result):
                await result
            assert printed == [
                promise["expected"].strip() for promise in PROMISE.finditer(block)
            ], block

    asyncio.run(run())
    suites = [
        value
        for value in session.values()
        if inspect.isclass(value)
        and issubclass(value, StateMachineContract)
        and value is not StateMachineContract
    ]
    ran = 0
    for suite in suites:
        for name in dir(suite):
            if name.startswith("test_"):
                getattr(suite(), name)()
                ran += 1
    assert ran >= 6


def test_the_code_samples_can_be_pasted_into_the_repl(blocks: list[str]) -> None:
    """Before Python 3.13, a compound statement ends at its first blank line, and only there."""
    compile_input = codeop.CommandCompiler()
    compile_input.compiler.flags |= ast.PyCF_ALLOW_TOP_LEVEL_AWAIT
    for block in blocks:
        pending: list[str] = []
        for line in block.split("\n"):
            pending.append(line)
            if compile_input("\n".join(pending)):
                pending.clear()
        assert pending == []


def test_every_print_in_a_sample_states_its_expected_output(blocks: list[str]) -> None:
    prints = sum(len(re.findall(r"\bprint\(", block)) for block in blocks)
    assert prints == sum(len(PROMISE.findall(block)) for block in blocks)
    assert (len(blocks) >= 10, prints >= 15) == (True, True)


def test_every_module_that_the_guide_tells_readers_to_run_exists() -> None:
    named = {
        name
        for page in PAGES
        for name in re.findall(r"python -m (raft[\w.]*)", page.read_text(encoding="utf-8"))
    }
    assert {name for name in named if importlib.util.find_spec(name) is None} == set()
    assert named >= {
        "raft.examples.counter",
        "raft.testing.scripts",
        "raft.testing.sim",
    }


def test_the_package_includes_its_documentation() -> None:
    assert [page.name for page in PAGES if not page.exists()] == []
    assert (PAGE.parent / "py.typed").exists()
