"""Browser tests for onboarding, grouped rows, suspected changes, and the 24-hour chart."""

import os
import shlex
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack
from datetime import datetime, timedelta
from pathlib import Path

import pytest
from playwright.sync_api import Route, expect

from tests.support.cluster import running
from tests.support.ui.fleet import Fleet
from tests.support.ui.shop import MANAGEMENT, WITH_ACL, Api
from tests.support.ui.tab import Tab

pytestmark = pytest.mark.processes

SETTINGS = WITH_ACL
FAILING = {"Failing": True, "Problem": "no free connection to the database"}


def change(api: Api, key: str, value: bytes, reason: str = "") -> int:
    """Write a key, and return the index."""
    api.by("maria@laptop", reason).put({key: value})
    return api.revision(key)


def test_the_first_steps_of_an_empty_cluster_work_as_shown(
    new_tab: Callable[..., Tab], tmp_path: Path
) -> None:
    """Both sample applications appear on the page."""
    with running(tmp_path, 1) as cluster, ExitStack() as stack:
        Api(cluster.nodes[0]).wait_for_history()
        tab = new_tab(cluster.nodes[0].url)
        tab.open("")
        tab.expect_text("Connect your first application")
        tab.audit()
        commands = tab.page.locator(".first-steps .command code").all_text_contents()
        curl, _install, export, put, start, program = commands
        environ = {"PATH": f"{Path(sys.executable).parent}:{os.defpath}", "HOME": str(tmp_path)}
        assert curl.startswith("curl ")
        assert subprocess.check_output(["sh", "-c", curl], env=environ).strip() == b"true"
        subprocess.run(["sh", "-c", f"{export}; {put}"], env=environ, check=True)
        for command in (start, shlex.join(["python", "-c", program])):
            process = subprocess.Popen(["sh", "-c", f"{export}; exec {command}"], env=environ)
            stack.callback(stack.enter_context(process).terminate)
        tab.expect_text("2 healthy", "table.applications")


def test_the_rejected_change_is_undone_and_the_harmless_one_stays(tab: Tab, api: Api) -> None:
    """The user navigates through the filter and a grouped row."""
    for prefix in ("cart/staging/", "prod/mail/", "staging/mail/"):
        api.report(prefix, prefix, change(api, f"{prefix}retries", b"3"))
    good = change(api, "cart/prod/retries", b"3")
    change(api, "cart/prod/retries", b"many", "Try harder")
    last = change(api, "cart/prod/banner", b"Sale", "A new banner")
    rejected = {"Index": last, "Key": "retries", "Rule": "must be an integer"}
    with Fleet(api, "cart/prod/", ["cart-1", "cart-2"], Index=good, Rejected=rejected).running():
        tab.preset_token(MANAGEMENT)
        tab.open("")
        expect(tab.page.locator(".applications tbody th")).to_contain_text(["cart/", "mail/"])
        tab.audit()
        search = tab.page.get_by_label("Filter applications")
        search.fill("nothing")
        tab.expect_text("No application matches")
        search.fill("CART")
        tab.page.reload()
        expect(tab.page.locator(".applications tbody th")).to_have_text(["cart/"])
        expect(tab.page.locator(".folders th div > a")).to_have_text(["cart/"])
        tab.page.locator(".applications").get_by_role("link", name="cart/prod/").press("Enter")
        tab.expect_text("retries", "tr:has(.rejection) th")
        tab.expect_text("Try harder", ".suspects li")
        tab.audit()
        tab.follow("Revert this change…")
    tab.page.get_by_role("button", name="Revert 1 key").press("Enter")
    tab.expect_text("Reverted")
    values = [api.entry(f"cart/prod/{name}")["Value"] for name in ("retries", "banner")]
    assert values == [b"3", b"Sale"]


def test_no_undo_is_offered_without_the_right_or_without_a_suspect(tab: Tab, api: Api) -> None:
    """The token may only read shop/prod/."""
    good = api.revision("shop/prod/")
    change(api, "shop/prod/pool", b"1", "Save connections")
    last = change(api, "shop/prod/timeout", b"1", "Fail sooner")
    tab.preset_token(api.limited_token("readers")["SecretID"])
    failure = {"Seconds": 0, "Index": last, "Good": good}
    for text, fields in {
        "You don't have permission to revert it": {"Failure": failure},
        "the cause may lie elsewhere": {"Failure": failure | {"Index": good, "First": good}},
    }.items():
        with Fleet(api, "shop/prod/", ["web-1"], Check=FAILING, **fields).running():
            tab.open("applications/shop/prod/")
            tab.expect_text(text, ".incident")
            expect(tab.page.get_by_role("link", name="Revert this change")).to_have_count(0)
            tab.audit()


def test_a_change_that_works_elsewhere_is_offered_for_review(tab: Tab, api: Api) -> None:
    """The banner also quotes the check and lists later changes, and the chart fits a new prefix."""
    good = change(api, "blog/banner", b"Hello")
    suspect = change(api, "blog/banner", b"Sale")
    change(api, "blog/pool", b"50", "Add connections")
    failure = {"Seconds": 0, "Index": suspect, "Good": good}
    with (
        Fleet(api, "blog/", ["blog-1", "blog-2"]).running(),
        Fleet(api, "blog/", ["blog-3"], Check=FAILING, Failure=failure).running(),
    ):
        tab.preset_token(MANAGEMENT)
        tab.open("applications/blog/")
        tab.expect_text("2 other instances are healthy", ".incident")
        tab.expect_text("no free connection", ".incident")
        tab.expect_text("Review this change", ".suspects")
        tab.expect_text("Add connections", ".later-changes")
        tab.expect_text("minutes", ".timeline h2")


def with_a_day(route: Route) -> None:
    """Spread the node's changes over a day and add 1,200 samples, 100 of them without health
    data.
    """
    day = route.fetch().json()

    def ago(minutes: int) -> str:
        return (datetime.fromisoformat(day["Time"]) - timedelta(minutes=minutes)).isoformat()

    for place, made in enumerate(day["Changes"]):
        made["Time"] = ago(30 + 300 * place)
    day["Samples"] = []
    for age in (*range(1400, 900, -1), *range(700, 0, -1)):
        failing = 5 if 290 < age <= 330 else 0
        healthy = None if 600 < age <= 700 else 8 - failing
        day["Samples"].append({"Time": ago(age), "Healthy": healthy, "Failing": failing})
    route.fulfill(json=day)


def test_the_chart_has_gaps_and_its_marks_lead_to_changes_and_rollouts(tab: Tab, api: Api) -> None:
    """Only the minutes with known health get a healthy bar."""
    index = change(api, "search/shards", b"4", "More shards")
    tab.preset_token(MANAGEMENT)
    tab.page.route("**/applications/timeline?prefix=search/", with_a_day)
    with Fleet(api, "search/", ["a", "b"]).running() as fleet:
        rollout = fleet.roll_out(api, "shards", b"8", ["1"], "1h")
        tab.open("applications/search/")
        chart = tab.page.locator(".timeline")
        assert chart.locator("path.healthy").get_attribute("d").count("M") == 1100
        assert chart.locator("path.failing").get_attribute("d").count("M") == 40
        chart.locator(".of-rollout").first.click()
        expect(chart.locator("li a")).to_have_attribute("href", f"rollouts/{rollout}")
        tab.audit()
        tab.press("Show the last hour")
        expect(chart.locator(".marks button")).to_have_count(1)
        tab.press("Show the last 24 hours")
        chart.locator(".marks button").first.press("Enter")
        chart.get_by_role("link", name=f"Change {index}").press("Enter")
        tab.expect_text("More shards", "h1")
