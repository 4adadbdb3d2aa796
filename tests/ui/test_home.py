"""Browser tests for the home page, value search, and sharing a token between tabs."""

from collections.abc import Callable
from contextlib import ExitStack

import pytest
from playwright.sync_api import expect

from tests.support.ui.fleet import Fleet
from tests.support.ui.shop import MANAGEMENT, WITH_ACL, Api
from tests.support.ui.tab import SCRIPT, Tab

pytestmark = pytest.mark.processes

SETTINGS = WITH_ACL


def test_first_page_lists_trouble_first_and_only_what_the_token_may_read(
    new_tab: Callable[..., Tab], tab: Tab, api: Api
) -> None:
    """Once an application exists, the page lists it and links to the revert."""
    tab.preset_token(MANAGEMENT)
    tab.open("")
    tab.expect_text("Your configuration", "h1")
    api.call("PUT", "schema/shop/test/", {})
    api.call("PUT", "protection/archive/", {"Steps": [1]})
    tab.expect_text("No applications are failing", "h1")
    old = api.revision("warehouse/")
    api.by("lena", "Scan faster").put({"warehouse/scanner/interval_seconds": b"0"})
    with Fleet(api, "billing/", ["a", "b"]).running() as fleet:
        fleet.roll_out(api, "vat_percent", b"19", ["1"], "1h")
        api.report("scanner", "warehouse/", old, f"interval_seconds {SCRIPT}")
        tab.expect_text("warehouse/ is failing", "h1")
        tab.expect_text(SCRIPT, ".home")
        names = ["warehouse/", "billing/", "archive/", "shop/test/"]
        expect(tab.page.locator(".applications tbody th a")).to_have_text(names)
        tab.expect_text("Step 1 of 1", ".applications tbody")
        tab.page.set_viewport_size({"width": 390, "height": 800})
        tab.audit()

        limited = new_tab(api.url)
        limited.preset_token(api.limited_token("shop-team")["SecretID"])
        limited.open("")
        expect(limited.page.locator(".applications tbody th")).to_have_text(["shop/test/"])
        limited.expect_text("1 application. No rollouts in progress.")
        anonymous = limited.page.request.get(f"{api.url}/v1/applications").json()
        assert not any(anonymous.values())
    tab.follow("All changes")
    tab.expect_text("Scan faster", ".changes")
    tab.page.go_back()
    tab.follow("Revert this change…")
    tab.page.get_by_role("button", name="Revert 1 key").press("Enter")
    tab.expect_text("Reverted")
    assert api.entry("warehouse/scanner/interval_seconds")["Value"] == b"30"


def test_link_in_a_new_tab_asks_to_sign_in_unless_another_tab_has_a_token(
    tab: Tab, api: Api
) -> None:
    """Signing out in one tab also signs the other one out."""
    api.by("lena", "A new banner").put({"shop/prod/banner": b"Sale"})
    tab.open(f"changes/{api.revision('shop/')}")
    tab.sign_in(MANAGEMENT)
    tab.expect_text("A new banner", "h1")
    other = tab.page.context.new_page()
    other.goto(tab.page.url)
    expect(other.locator("h1")).to_have_text("A new banner")
    assert other.evaluate("[localStorage.length, document.cookie]") == [0, ""]
    tab.follow("Access")
    tab.press("Sign out")
    expect(other.locator("h1")).to_have_text("Sign in with a token")
    assert other.evaluate("sessionStorage.length") == 0


def test_search_offers_to_sign_in_and_then_finds_values_that_are_not_secret(
    tab: Tab, api: Api
) -> None:
    """The row shows the matching part of a long value. Stray pasted whitespace is ignored."""
    host = b"db-b.shop.internal"
    api.put({"shop/password": host, "shop/url": b"pg://me:pw@" + host, "other/host": host})
    api.put({"shop/test/pin": host})
    api.call("PUT", "schema/shop/test/", {"properties": {"pin": {"writeOnly": True}}})
    tab.open("search?q=DB-B.shop+")
    tab.press("Sign in to see more")
    expect(tab.page.get_by_role("search")).to_be_hidden()
    tab.sign_in(api.limited_token("searchers")["SecretID"])
    tab.expect_text("Found 1 key.")
    tab.expect_text(host.decode(), "tr:has-text('shop/prod/database')")


def test_rollout_page_separates_equal_names_of_groups_and_shows_who_has_left(
    tab: Tab, api: Api
) -> None:
    """Two groups with an instance "a" remain after the first instance has left."""
    api.put({"groups/size": b"1"})
    tab.preset_token(MANAGEMENT)
    with (
        Fleet(api, "groups/", ["errors"], Gate=True).running(),
        ExitStack() as remaining,
    ):
        with Fleet(api, "groups/", ["old"], Group="web").running() as first:
            rollout = first.roll_out(api, "size", b"2", ["1"], "1h", Gates=["errors"])
            for group in ("web", "jobs"):
                remaining.enter_context(Fleet(api, "groups/", ["a"], Group=group).running())
        tab.open(f"rollouts/{rollout}")
        tab.expect_text("old shut down")
        expect(tab.page.locator(".track .instance-icons .tile")).to_have_count(3)
        expect(tab.page.locator(".by-group bdi")).to_have_text(["jobs", "web"])
        tab.expect_text("errors must pass each step")
        tab.audit()
