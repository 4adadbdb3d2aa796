"""The HTTP API references show real responses and cover every endpoint.

After you add or change an example, run this file with ``UPDATE_EXAMPLES=1`` to write the actual
output into the page, then review the diff.
"""

import os
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from service.api.app import CORE
from service.api.http.routing import Application
from tests.support.cluster import RELAXED_TIMEOUTS, Cluster, running
from tests.support.doc_examples import ExampleRunner, normalize
from tests.support.ui.shop import MANAGEMENT, WITH_ACL, Api
from tests.tools.pages.introductions import MARKER

DOCS = Path(__file__).parents[2] / "docs"
PAGES = [
    "reference/http-api.md",
    "reference/kv-api.md",
    "reference/transaction-api.md",
    "reference/session-api.md",
    "reference/acl-api.md",
    "reference/python-client.md",
    "design/consistency.md",  # stops two nodes, so running it last saves a restart
]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Share one cluster among the pages, as a reader who follows all of them would."""
    shared = Cluster(tmp_path_factory.mktemp("cluster"), settings=RELAXED_TIMEOUTS, prefix="node")
    yield shared
    shared.kill_all()


@pytest.mark.processes
@pytest.mark.parametrize("page", PAGES)
def test_examples_print_the_documented_output(page: str, cluster: Cluster, tmp_path: Path) -> None:
    """Every example succeeds and prints what the page shows, apart from indexes, IDs, and times."""
    cluster.start_all()
    check_examples(page, ExampleRunner(cluster, tmp_path))


@pytest.mark.processes
def test_login_examples_print_the_documented_output(tmp_path: Path) -> None:
    """This page expects ACLs to be enabled already, so it gets its own node."""
    with running(tmp_path, 1, WITH_ACL) as single:
        Api(single.nodes[0], MANAGEMENT).wait_for_token()
        runner = ExampleRunner(single, tmp_path, ADMIN_TOKEN=MANAGEMENT)
        check_examples("reference/login-api.md", runner)


def check_examples(page: str, runner: ExampleRunner) -> None:
    documented = (DOCS / page).read_text(encoding="utf-8")
    handwritten, marker, generated = documented.partition(MARKER)
    actual = runner.render(handwritten) + marker + generated
    if os.environ.get("UPDATE_EXAMPLES") and normalize(actual) != normalize(documented):
        (DOCS / page).write_text(actual, encoding="utf-8")
    else:
        assert normalize(actual).splitlines() == normalize(documented).splitlines()


@pytest.mark.parametrize(
    ("documented", "actual"),
    [
        ('"LockIndex":1', '"LockIndex":2'),
        ('"ModifyIndex":0', '"ModifyIndex":7'),
        ('"CreateIndex":5,"ModifyIndex":5', '"CreateIndex":7,"ModifyIndex":8'),
        ('"Value":"aGVsbG8="', '"Value":"aG93ZHk="'),
        ("X-Consul-Lastcontact: 0", "X-Consul-Lastcontact: 12"),
        ("00000000-0000-0000-0000-000000000001", "00000000-0000-0000-0000-000000000002"),
    ],
)
def test_normalization_preserves_meaningful_differences(documented: str, actual: str) -> None:
    """Placeholders don't hide a response that means something else."""
    assert normalize(documented) != normalize(actual)


@pytest.mark.parametrize(
    ("page", "prefixes"),
    [
        ("kv-api.md", ("/v1/kv", "/v1/scan")),
        ("transaction-api.md", ("/v1/txn",)),
        ("session-api.md", ("/v1/session",)),
        ("acl-api.md", ("/v1/acl", "/v1/internal/acl", "/v1/cluster/acl")),
    ],
)
def test_every_endpoint_is_documented(page: str, prefixes: tuple[str, ...]) -> None:
    """Each route's path appears on its reference page."""
    app = Application(__name__)
    for blueprint in CORE:
        app.register_blueprint(blueprint)
    paths = {re.sub(r"<.*?>", "*", rule.rule) for rule in app.url_map.iter_rules()}
    expected = {path for path in paths if path.startswith(prefixes)}
    text = re.sub(r"\{\w+\}", "*", (DOCS / "reference" / page).read_text(encoding="utf-8"))
    assert expected
    assert {path for path in expected if f"{path}`" not in text} == set()
