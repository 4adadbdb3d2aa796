"""The systemd unit and the settings file of ``docs/operations/virtual-machines.md`` are valid.

``python -m tests.tools three-machines`` runs the page's commands for containers.
"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

TOP = Path(__file__).parents[2]
KVORUM = str(Path(sys.executable).with_name("kvorum"))


@pytest.mark.gate
@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="systemd is not installed")
@pytest.mark.parametrize(
    "name", ["docker/machine/kvorum.service", "examples/sidecar/nginx-sidecar.service"]
)
def test_systemd_accepts_the_unit(tmp_path: Path, name: str) -> None:
    """Warnings count as failures, because systemd only warns about misspelled directives."""
    unit = tmp_path / Path(name).name
    text = (TOP / name).read_text()
    unit.write_text(re.sub(r"(?m)^(Exec\w+)=\S+", rf'\1="{KVORUM}"', text))
    argv = ["systemd-analyze", "verify", str(unit)]
    done = subprocess.run(argv, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert unit.name not in done.stderr


@pytest.mark.slow
def test_the_first_node_saves_its_invitation_when_run_with_the_print_config_flag(
    tmp_path: Path,
) -> None:
    """``--print-config`` stores the printed invitation. The first node has no member to join."""
    environ = {name: value for name, value in os.environ.items() if not name.startswith("KVORUM_")}

    def kvorum(command: str, **more: str) -> str:
        argv = [KVORUM, *command.split()]
        return subprocess.check_output(argv, cwd=tmp_path, env=environ | more, text=True)

    [settings] = re.findall(
        r"```toml\n([^`]*)", (TOP / "docs/operations/virtual-machines.md").read_text()
    )
    (tmp_path / "kvorum.toml").write_text(settings.replace("/var/lib", str(tmp_path)))
    kvorum("tls init")
    check = "server --config-file kvorum.toml --print-config"
    kvorum(check, KVORUM_INVITATION=kvorum("member invite n1 --first"))
    stored = kvorum(check)
    assert 'name = "n1"' in stored
    assert not re.search(r'(?m)^join = "[^"]', stored)
