"""Tests the README's Python example. Its shell commands run in tests/docker/test_compose.py."""

import re
import shlex
from pathlib import Path

import pytest

from tests.support.cluster import running
from tests.support.terminal import TOP, Terminal

pytestmark = pytest.mark.processes


def test_python_example_prints_the_value_in_its_comment(tmp_path: Path) -> None:
    page = (TOP / "README.md").read_text(encoding="utf-8")
    (program,) = re.findall(r"(?s)```python\n(.*?)```", page)
    with running(tmp_path, 1) as cluster:
        program = program.replace("127.0.0.1:8501", cluster.nodes[0].url)
        printed = Terminal(tmp_path).type(shlex.join(["python", "-c", program]))
    assert printed.splitlines() == re.findall("  # (.*)", program)
