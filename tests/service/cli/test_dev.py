"""The ``kvorum dev`` command."""

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from kvorum import Client
from service.cli import dev
from service.settings import load

Run = Callable[..., Any]
ON_A_TERMINAL = "import os, pty, sys; sys.exit(os.waitstatus_to_exitcode(pty.spawn(sys.argv[1:])))"


@pytest.mark.parametrize("arguments", [("--nodes", "0"), ("--port", "80"), ("--nodes", "x")])
def test_dev_command_refuses_out_of_range_numeric_options(
    kvorum: Run, tmp_path: Path, arguments: tuple[str, str]
) -> None:
    ran = kvorum("dev", "--data-dir", str(tmp_path / "cluster"), *arguments)
    assert ran.code == 2
    assert arguments[1] in ran.err
    assert not (tmp_path / "cluster").exists()


def test_dev_readiness_check_ignores_client_environment_variables(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The variables may point to a different cluster."""
    monkeypatch.setenv("CONSUL_HTTP_SSL", "true")
    monkeypatch.setenv("CONSUL_HTTP_TOKEN_FILE", "/absent")
    monkeypatch.setattr(Client, "ready", lambda client: (True, client.url))
    settings = load({}, {"name": "n1", "api_bind": "127.0.0.1:9"})
    assert dev._check_ready(settings) == (True, "http://127.0.0.1:9")


def test_printed_commands_are_quoted_for_the_shell(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """They work in a path with spaces, and if an unmatched glob is an error, as it is in zsh."""
    directory = tmp_path / "Ada's projects"
    directory.mkdir()
    (directory / "kvorum").symlink_to("/bin/true")
    monkeypatch.setattr(sys, "executable", str(directory / "python"))
    monkeypatch.setattr(dev, "which", lambda _name: None)
    node = {"name": "n1", "api": "http://127.0.0.1:9", "peer": "", "data_dir": ""}
    dev._print_text([{**node, "pids": {"supervisor": 7}}], container="")
    commands = capsys.readouterr().out.split("terminal:\n\n")[1].split("\n\n")[0]
    subprocess.run(["bash", "-O", "failglob", "-ec", f"curl() {{ :; }}\n{commands}"], check=True)


@pytest.mark.processes
def test_ctrl_c_stops_a_cluster_cleanly(tmp_path: Path) -> None:
    """Ctrl-C sends SIGINT to the whole foreground process group."""
    environ = {name: "" for name in os.environ if name.startswith("KVORUM_")}
    environ["KVORUM_STOP_DEADLINE_MS"] = "600000"
    port = 31_300 + os.getpid() * 37 % 60 * 20
    process = subprocess.Popen(
        [
            *(sys.executable, "-c", ON_A_TERMINAL, sys.executable, "-m", "kvorum", "dev"),
            *("--nodes", "1", "--data-dir", str(tmp_path / "cluster"), "--port", str(port)),
        ],
        env={**os.environ, "TERM": "xterm-256color", **environ},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    )
    assert process.stdout is not None
    seen = b""
    while b"Press Ctrl-C to stop" not in seen:
        line = process.stdout.readline()
        assert line, seen
        seen += line
    assert f"KVORUM_HTTP_ADDR=http://127.0.0.1:{port}".encode() in seen
    output, _err = process.communicate(b"\x03", timeout=60)
    assert process.returncode == 0, output
    assert b"stopped" in output
    log = (tmp_path / "cluster" / "n1" / "node.log").read_text()
    assert log.rstrip().endswith('"msg": "the node has stopped", "node": "n1"}')
