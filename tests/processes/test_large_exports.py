"""``kvorum apply`` counts a stored JSON value as one key, however an export nests it."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvorum import Client
from kvorum.cli.main import run
from tests.support.cluster import running

pytestmark = pytest.mark.processes
NUMBERS = list(range(12_000))


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Client]:
    with (
        running(tmp_path_factory.mktemp("exports"), 1) as cluster,
        Client(cluster.nodes[0].url) as made,
    ):
        yield made


@pytest.mark.parametrize("form", ["yaml", "toml", "json"])
def test_an_export_with_a_long_array_can_be_edited_and_applied(
    client: Client, tmp_path: Path, form: str
) -> None:
    client.put(f"{form}/ids", stored := json.dumps(NUMBERS).encode())
    client.put(f"{form}/mode", "old")
    path = tmp_path / f"export.{form}"
    assert (
        run(["kv", "export", form, f"--format={form}", f"--to={path}", "--addr", client.url]) == 0
    )
    path.write_text(path.read_text().replace("old", "new"))
    assert run(["apply", str(path), f"--prefix={form}", "--yes", "--addr", client.url]) == 0
    assert [entry.value for entry in client.entries(f"{form}/")] == [stored, b"new"]


def test_an_array_that_would_become_too_many_keys_is_still_refused(
    client: Client, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (path := tmp_path / "ids.json").write_text(json.dumps({"ids": NUMBERS}))
    assert run(["apply", str(path), "--prefix=many/", "--yes", "--addr", client.url]) == 1
    assert "12000 keys; the limit is 10000" in capsys.readouterr().err
    assert not client.keys("many/")
