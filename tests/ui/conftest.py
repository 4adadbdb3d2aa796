"""Fixtures that run Chromium against real nodes. Any error recorded by a tab fails the test."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest
from playwright.sync_api import Browser

from tests.processes.conftest import cluster  # noqa: F401 - a fixture
from tests.support.cluster import running
from tests.support.ui.shop import KEYS, Api
from tests.support.ui.tab import CHROMIUM, Tab, chromium


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    """Run Chromium for one module at a time, since Playwright takes over the event loop."""
    if not CHROMIUM:
        pytest.skip("chromium is not installed")
    with chromium() as started:
        yield started


@pytest.fixture(scope="module")
def api(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Api]:
    """Run a single node with the sample keys and the test module's ``SETTINGS``."""
    settings = getattr(request.module, "SETTINGS", {})
    with running(tmp_path_factory.mktemp("ui"), 1, settings) as single:
        api = Api(single.nodes[0], settings.get("KVORUM_ACL_INITIAL_MANAGEMENT", ""))
        api.wait_for_token()
        api.wait_for_history()
        api.put(KEYS)
        yield api


@pytest.fixture
def new_tab(browser: Browser) -> Iterator[Callable[..., Tab]]:
    """Return a function that opens a :class:`Tab`."""
    tabs: list[Tab] = []

    def make(url: str, **options: Any) -> Tab:
        tabs.append(Tab(browser, url, **options))
        return tabs[-1]

    yield make
    faults = [fault for tab in tabs for fault in tab.faults]
    for tab in tabs:
        tab.page.context.close()
    assert not faults, "\n".join(faults)


@pytest.fixture
def tab(new_tab: Callable[..., Tab], api: Api) -> Tab:
    """Return a tab for the ``api`` fixture's node."""
    return new_tab(api.url)
