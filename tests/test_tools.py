"""Tests for the ``tests.tools`` CLI and the ``make test-all`` stages."""

import itertools
import os
import runpy
import shlex
import shutil
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from tests.support import form
from tests.tools import suite
from tests.tools.__main__ import PROGRAMS, main
from tests.tools.processes.upgrade import previous_release
from tests.tools.suite import Stage


@pytest.mark.slow
@pytest.mark.parametrize("name", PROGRAMS)
def test_every_command_has_help(
    name: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Each program can be imported, and --help runs nothing."""
    monkeypatch.setattr(sys, "argv", ["tools", name, "--help"])
    with pytest.raises(SystemExit) as caught:
        sys.exit(main())
    assert caught.value.code == 0
    assert capsys.readouterr().out.startswith("usage: ")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "summary"),
    [
        ([], "1 passed, 1 deselected"),
        (["tests/test_sample.py"], "2 passed"),
        (["-k", "sample"], "2 passed"),
        (["-m", "not docker"], "2 passed"),
    ],
)
def test_pytest_runs_slow_tests_only_if_they_are_selected(
    arguments: list[str], summary: str, tmp_path: Path
) -> None:
    (tmp_path / "tests").mkdir()
    for name in ("pyproject.toml", "tests/conftest.py"):
        shutil.copy(suite.TOP / name, tmp_path / name)
    (tmp_path / "tests/test_sample.py").write_text(
        "import pytest\ndef test_quick(): pass\n@pytest.mark.slow\ndef test_long(): pass\n"
    )
    command = [sys.executable, "-m", "pytest", *arguments]
    assert summary in subprocess.check_output(command, cwd=tmp_path, text=True)


@pytest.mark.slow
def test_the_image_command_runs_pytest(tmp_path: Path) -> None:
    """CI skips the ``image`` stage, so check its command line with a fake Docker."""
    docker = tmp_path / "docker"
    docker.write_text(
        '#!/bin/sh\ncase $1 in run) echo "$@" ;; compose) echo "image: python=base" ;; esac\n'
    )
    docker.chmod(0o700)
    command = [sys.executable, "-m", "tests.tools", "test-image"]
    environ = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    output = subprocess.check_output(command, cwd=suite.TOP, env=environ, text=True)
    assert " bash pytest " in output


def selects(stage: Stage, folder: str, markers: set[str]) -> bool:
    """Return whether a stage would run a test with this directory and these markers."""
    program, *words = shlex.split(stage.command)
    paths = [word for word in words if word.startswith("tests/")]
    if program != "pytest" or f"--ignore={folder}" in words or (paths and folder not in paths):
        return False
    values = {name: name in markers for name in ("slow", "processes", "docker", "smoke")}
    values |= {name: name in markers for name in ("kubernetes", "full_form")}
    return "-m" not in words or eval(words[words.index("-m") + 1], values)


def test_each_test_belongs_to_one_stage() -> None:
    """``make test-all`` runs each test exactly once."""
    stages = [*suite.basic_stages(coverage=True), *suite.WITH_NODES, *suite.OTHERS]
    kinds = [
        ("tests/raft/core", set()),
        ("tests/raft/sim", set()),
        ("tests/service", set()),
        ("tests/service", {"processes"}),
        ("tests/service/agent", set()),
        ("tests/processes", {"processes"}),
        ("tests/processes", {"processes", "smoke"}),
        ("tests/docker", set()),
        ("tests/docker", {"docker"}),
    ]
    for (folder, markers), slow in itertools.product(kinds, (set(), {"slow"})):
        names = [stage.name for stage in stages if selects(stage, folder, markers | slow)]
        assert len(names) == 1, (folder, markers | slow, names)
    assert not any(selects(stage, "tests/kubernetes", {"kubernetes"}) for stage in stages)


@pytest.mark.parametrize("is_full", [True, False])
def test_only_the_short_form_leaves_tests_out(
    is_full: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The ``full_form`` marker excludes slow tests from CI, but doesn't affect ``make test``."""
    monkeypatch.setattr(form, "IS_FULL", is_full)
    loaded = runpy.run_path(suite.__file__)
    stages = [*loaded["basic_stages"](coverage=True), *loaded["WITH_NODES"], *loaded["OTHERS"]]

    def runs(folder: str, *markers: str) -> bool:
        return any(selects(stage, folder, {*markers, "full_form"}) for stage in stages)

    assert runs("tests/service")
    assert runs("tests/processes", "processes", "smoke")
    assert runs("tests/service", "slow") == is_full
    assert runs("tests/processes", "processes") == is_full
    assert runs("tests/docker", "docker") == is_full


@pytest.mark.parametrize(
    ("variable", "verdict", "status"), [("", "skipped", 0), ("true", "FAILED", 1)]
)
@pytest.mark.parametrize("first", ["platform", "no_such_module"])
def test_later_stages_still_run_after_a_failed_one(  # noqa: PLR0917  # parameters and fixtures
    first: str,
    variable: str,
    verdict: str,
    status: int,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    """All stages run, and a failure is shown at the end. In CI, a stage may not be skipped."""
    monkeypatch.setenv("CI", variable)
    monkeypatch.setattr(suite, "RESULTS", tmp_path / "results")
    monkeypatch.setattr(suite, "NEEDS", {"a moon": lambda: False})
    monkeypatch.setattr(suite, "basic_stages", lambda **_: [Stage("one", "", first)])
    monkeypatch.setattr(suite, "WITH_NODES", [Stage("two", "", "platform")])
    monkeypatch.setattr(suite, "OTHERS", [Stage("three", "", "platform", "a moon")])
    fails = first == "no_such_module"
    assert suite.main(["--all"]) == (1 if fails else status)
    end = capsys.readouterr().out.partition("=== Slowest tests")[2]
    verdicts = [line.split()[1] for line in end.splitlines()[-3:]]
    assert verdicts == ["FAILED" if fails else "ok", "ok", verdict]
    assert ("one failed; last lines of" in end) == fails


def test_background_stage_delays_no_other_stage_but_can_fail_the_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    later_stage_ran = threading.Event()

    def run(stage: Stage, **_: bool) -> suite.Outcome:
        if stage.background:
            assert later_stage_ran.wait(60)
            return suite.Outcome(stage, "FAILED", "")
        later_stage_ran.set()
        return suite.Outcome(stage, "ok", "")

    monkeypatch.setattr(suite, "run", run)
    monkeypatch.setattr(suite, "RESULTS", tmp_path)
    monkeypatch.setattr(suite, "basic_stages", lambda **_: [])
    monkeypatch.setattr(suite, "WITH_NODES", [Stage("one", "", "", background=True)])
    monkeypatch.setattr(suite, "OTHERS", [Stage("two", "", "")])
    assert suite.main(["--all"]) == 1


@pytest.mark.parametrize(("unreleased", "expected"), [("", "older"), ("* A change.\n", "newer")])
def test_the_upgrade_test_starts_from_a_release_older_than_the_current_code(
    unreleased: str, expected: str
) -> None:
    """The latest release is only used as the starting point if there are unreleased changes."""
    releases = "## 2\n\nCommit `newer`.\n\n* Two.\n\n## 1\n\nCommit `older`.\n\n* One.\n"
    assert previous_release(f"## Unreleased\n\n{unreleased}\n{releases}") == expected


@pytest.mark.parametrize("failing_step", ["update", "download"])
def test_consul_download_falls_back_to_the_debian_archive(
    failing_step: str, tmp_path: Path
) -> None:
    stubs = {
        "apt-get": f"""
            if [[ $1 == indextargets ]]; then echo http://mirror.example; exit; fi
            [[ $* != *" {failing_step}"* ]] || grep //archive "$TMPDIR"/*/debian.sources""",
        "dpkg-deb": 'install -D /bin/true "$3/usr/bin/consul"',
    }
    for name, script in stubs.items():
        (tmp_path / name).write_text(f"#!/bin/bash\n{script}\n")
        (tmp_path / name).chmod(0o700)
    environ = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "TMPDIR": str(tmp_path)}
    argv = ["bash", str(Path(__file__).parent / "tools/get-consul.sh"), str(tmp_path)]
    done = subprocess.run(argv, env=environ, capture_output=True, text=True, check=True)
    assert "URIs: http://archive." in done.stderr
