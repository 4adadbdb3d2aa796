"""The ``kvorum`` package's public interface and optional dependencies."""

import io
import re
import subprocess
import sys
import tomllib
from contextlib import redirect_stdout
from pathlib import Path
from typing import Any

import pytest

import kvorum
from kvorum.__main__ import _CLI_DEPENDENCIES

README = Path(__file__).parents[2] / "client" / "README.md"
WITHOUT = "import sys; sys.modules[{!r}] = None; from kvorum.__main__ import main; main()"


def test_the_readme_example_prints_what_its_comments_say(node: Any) -> None:
    text = README.read_text(encoding="utf-8")
    example = text.partition("```python\n")[2].partition("```")[0]
    assert "127.0.0.1:8501" in example
    with redirect_stdout(io.StringIO()) as printed:
        exec(example.replace("127.0.0.1:8501", node.address), {})
    expected = re.findall(r"print\(.*\) +# (.*)", example)
    assert len(expected) == 3
    assert printed.getvalue().splitlines() == expected


def test_public_names_exist_and_are_documented() -> None:
    """Unknown names raise AttributeError as usual."""
    assert dir(kvorum) == sorted(kvorum.__all__)
    assert all(getattr(kvorum, name).__doc__ for name in kvorum.__all__)
    with pytest.raises(AttributeError, match="no attribute 'Clinet'"):
        _ = kvorum.Clinet  # type: ignore[attr-defined]  # the point of this test


@pytest.mark.parametrize(
    ("missing", "arguments"),
    [("click", ["version"]), ("yaml", ["kv", "export"]), ("msgspec", ["snapshot", "--help"])],
)
@pytest.mark.slow
def test_the_cli_says_what_to_install_if_a_dependency_is_missing(
    missing: str, arguments: list[str]
) -> None:
    done = subprocess.run(
        [sys.executable, "-c", WITHOUT.format(missing), *arguments],
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, done.stdout) == (1, "")
    (line,) = done.stderr.splitlines()
    assert line.startswith(f"kvorum: error: the CLI requires the {missing} package")
    assert line.endswith("pip install click msgpack msgspec pyyaml rich")


def test_the_missing_dependency_check_covers_every_package_of_the_cli_extra() -> None:
    project = tomllib.loads(README.with_name("pyproject.toml").read_text(encoding="utf-8"))
    extra = project["project"]["optional-dependencies"]["cli"]
    modules = {requirement.partition(">=")[0].removeprefix("py") for requirement in extra}
    assert modules == _CLI_DEPENDENCIES


@pytest.mark.gate
def test_unrelated_import_error_is_not_hidden() -> None:
    """A missing module that isn't part of the extra indicates a bug."""
    done = subprocess.run(
        [sys.executable, "-c", WITHOUT.format("kvorum.cli.cluster.version"), "version"],
        capture_output=True,
        text=True,
        check=False,
    )
    assert "Traceback" in done.stderr
