"""Runs the real development cluster launcher with stub nodes.

Usage: ``cluster.py DATA_DIR PORT NODE_COUNT [NAME=VALUE...]``. The variables go to the stubs.
"""

import json
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from kvorum.errors import KvorumError
from service.settings import Settings
from service.supervisor.dev_cluster import LoopbackCluster, plan_cluster
from service.supervisor.listening import is_accepting


def ready(settings: Settings) -> tuple[bool, str]:
    """A node is ready when both of its processes run."""
    path = Path(dict(argument.split("=", 1) for argument in sys.argv[4:])["STAND_IN_EVENTS"])
    events = path.read_text() if path.exists() else ""
    return is_accepting(settings.socket_path) and events.count("web pid") >= int(
        sys.argv[3]
    ), "not yet"


def tell(text: str) -> None:
    """Print a status message to stderr."""
    sys.stderr.write(text + "\n")
    sys.stderr.flush()


def describe(nodes: Sequence[dict[str, Any]]) -> None:
    """Print one line of JSON per node."""
    sys.stdout.write("".join(json.dumps(node) + "\n" for node in nodes))
    sys.stdout.flush()


def main() -> int:
    """Run the cluster and return its exit code."""
    node = (sys.executable, str(Path(__file__).parent / "node.py"), *sys.argv[4:])
    try:
        plan = plan_cluster(int(sys.argv[3]), Path(sys.argv[1]), int(sys.argv[2]), {}, node)
        return LoopbackCluster(plan, ready, tell, lambda *_: None).run(describe)
    except KvorumError as error:
        tell(str(error))
        return error.exit_code


sys.exit(main())
