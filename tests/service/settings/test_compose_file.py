"""Every setting of a node reaches the containers of the Compose file, or is refused."""

import re
from pathlib import Path

import yaml

from service.settings import SETTINGS

COMPOSE_FILE = Path(__file__).parents[3] / "docker-compose.yml"
REFUSED = "KVORUM_SETTING_THAT_COMPOSE_SETS_ITSELF"


def test_no_setting_is_ignored() -> None:
    """A variable that has no effect would leave a door open, such as KVORUM_ACL_ENABLED."""
    environment = yaml.safe_load(COMPOSE_FILE.read_text())["x-environment"]
    refused = set(re.findall(r"\$\{(\w+):-\}", environment[REFUSED]))
    passed = {name for name, value in environment.items() if str(value).startswith(f"${{{name}:-")}
    variables = {row.variable for row in SETTINGS}
    assert passed | refused >= variables
    assert passed & refused == set()
    assert {f"{row.variable}_FILE" for row in SETTINGS if row.secret} <= passed | refused


def test_secrets_come_from_files() -> None:
    """With the additional file, no node has a secret in its environment."""
    services = yaml.safe_load(COMPOSE_FILE.read_text())["services"]
    added = yaml.safe_load((COMPOSE_FILE.parent / "docker/secrets.yml").read_text())
    for name in (name for name in services if name.startswith("node")):
        node = added["services"][name]
        environment = services[name]["environment"] | node["environment"]
        for setting in ("acl_initial_management", "redis_url"):
            assert environment[f"KVORUM_{setting.upper()}"] == ""
            assert environment[f"KVORUM_{setting.upper()}_FILE"] == f"/run/secrets/{setting}"
            assert setting in node["secrets"]
            assert setting in added["secrets"]
