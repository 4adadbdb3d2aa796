"""The web UI works with the largest indexes that a restore can skip to."""

import io

import pytest

import kvorum
from kvorum.snapshots.container import Writer
from service.features.backup import consul_records
from tests.support.ui.shop import Api
from tests.support.ui.tab import Tab

pytestmark = pytest.mark.processes

INDEX = 999_999_999_000_001


def test_a_change_with_a_15_digit_index_can_be_opened_and_reverted(tab: Tab, api: Api) -> None:
    writer = Writer(io.BytesIO())
    writer.write(consul_records.pack_header(INDEX))
    with kvorum.Client(api.url) as client:
        client.restore_snapshot(io.BytesIO(b"".join(writer.finish(INDEX, 1, 0))))
        api.put({"shop/limit": b"120"})
        api.by("Ada", "Too low").put({"shop/limit": b"0"})
        entry = client.get("shop/limit")
        assert entry
        assert entry.modify_index > INDEX
        tab.open(f"changes/{entry.modify_index}")
        tab.expect_text(str(entry.modify_index))
        tab.open("changes")
        tab.page.locator(".changes li", has_text="Too low").get_by_role(
            "link", name="Revert"
        ).click()
        tab.press("Revert 1 key")
        tab.expect_text(f"Reverted change {entry.modify_index}", "h1")
        reverted = client.get("shop/limit")
        assert reverted
        assert reverted.value == b"120"
