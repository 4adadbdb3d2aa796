"""The architecture's page names every file that a write and a read of a key enter in a worker."""

from typing import Any

import pytest

from service.ipc.shared_memory import LeasePage
from tests.service.api.test_response_cache import FAR, get
from tests.support.walk import followed, unnamed


def write(worker: Any) -> None:
    """Write a key."""
    worker.fast.fast("PUT", "/v1/kv/a", {"CONTENT_LENGTH": "1"}, b"v")


def read(worker: Any) -> None:
    """Read it."""
    assert get(worker, "/v1/kv/a?raw") == b"v"


@pytest.mark.parametrize("step", [write, read])
def test_the_page_names_every_file(worker: Any, page: LeasePage, step: Any) -> None:
    """So that a reader can follow a request with the page beside the code."""
    write(worker)
    page.publish(FAR, worker.agent.machine.applied_index)
    with followed() as walk:
        step(worker)
    print(f"{step.__name__}: {len(walk.files)} files, {walk.moves} moves between them")  # noqa: T201 - figures
    assert unnamed(walk.files, "docs/architecture.md") == []
