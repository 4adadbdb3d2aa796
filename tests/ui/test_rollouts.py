"""Browser tests for rollouts, with a real node and simulated instance reports."""

import re
from collections.abc import Callable

import pytest
import requests
from playwright.sync_api import expect

from kvorum import Client
from tests.support.ui.fleet import Fleet
from tests.support.ui.shop import MANAGEMENT, WITH_ACL, Api
from tests.support.ui.tab import SCRIPT, Tab

pytestmark = pytest.mark.processes

SETTINGS = WITH_ACL


def has_marks(tab: Tab, **counts: int) -> None:
    """Wait until the steps show exactly these numbers of instances in each state."""
    for state, count in counts.items():
        expect(tab.page.locator(f".track .instance-icons .{state}")).to_have_count(count)
    expect(tab.page.locator(".track .instance-icons .tile")).to_have_count(sum(counts.values()))


def press_when_ready(tab: Tab, name: str) -> None:
    """Press a button after the response to the last one has arrived."""
    expect(tab.button(name)).to_be_enabled()
    tab.press(name)


def test_a_bad_rollout_started_in_the_editor_is_withdrawn(
    new_tab: Callable[..., Tab], api: Api
) -> None:
    """Uses a phone viewport. Messages from instances are rendered as plain text."""
    api.put({"shop/bad/pool_size": b"20"})
    tab = new_tab(api.url, color_scheme="dark", viewport={"width": 390, "height": 800})
    tab.preset_token(api.limited_token("bad-team")["SecretID"])
    names = [f"{SCRIPT}{number}" for number in range(5)]
    with Fleet(api, "shop/bad/", names).running() as fleet:
        tab.open("keys/shop/bad/pool_size?do=edit")
        tab.type("Value", "2")
        tab.press("Review change")
        tab.expect_text("5 instances available for this rollout")
        tab.type("Bake time", "1h")
        tab.press("Start rollout")
        tab.expect_text("Step 1 of 2", "h1")
        has_marks(tab, changed=1, unchanged=4)
        (rollout,) = api.call("GET", "rollouts?prefix=shop/bad/")["Rollouts"]
        tab.follow("shop/bad/pool_size")
        tab.expect_text("1 is a canary")
        tab.expect_text("group shop/bad/")
        tab.follow(f"Follow rollout {rollout['ID']}")
        fleet.problem = SCRIPT
        tab.expect_text(f"Aborted: {rollout['Instances'][0]} became unhealthy", "h1")
    tab.expect_text("The other 4 instances never received the change.")
    tab.expect_text(SCRIPT, ".track .bad")
    has_marks(tab, failed=1, unchanged=4)
    tab.audit()
    assert api.entry("shop/bad/pool_size")["Value"] == b"20"
    tab.follow("Changes")
    tab.page.get_by_role("link", name=f"Rollout {rollout['ID']} started").press("Enter")
    expect(tab.page.locator(".diff :is(del, ins)")).to_have_text(["20", "2"])


def test_the_page_shows_each_new_rollout_and_lets_the_user_promote_or_withdraw_it(
    tab: Tab, api: Api
) -> None:
    """The same URL always shows the latest rollout."""
    api.put({"good/size": b"1"})
    tab.preset_token(MANAGEMENT)
    tab.open("rollouts/newest?prefix=good/")
    tab.expect_text("Waiting for the first rollout in good/")
    with Fleet(api, "good/", ["a", "b", "c"]).running() as fleet:
        fleet.roll_out(api, "size", b"2", ["1", "2"], "1h")
        tab.press("Promote now")
        tab.expect_text("Promoted, monitoring", "h1")
        has_marks(tab, changed=3)
        expect(tab.page.locator(".phase")).to_contain_text(["Ended early", "Skipped", "Baking"])
        tab.audit()
        press_when_ready(tab, "Abort and revert")
        tab.expect_text("Aborted: web UI", "h1")
        has_marks(tab, returned=3)
        assert api.entry("good/size")["Value"] == b"1"

        fleet.roll_out(api, "size", b"3", ["1"], "1h")
        tab.press("Promote now")
        press_when_ready(tab, "Mark as done")
        tab.expect_text("Done: 1 key was written.", "h1")
        assert api.entry("good/size")["Value"] == b"3"

        fleet.roll_out(api, "size", b"4", ["1"], "1h")
        tab.press("Promote now")
        tab.expect_text("Waiting for the confirmation period to end.")
        api.put({"good/size": b"5"})
        tab.expect_text("Unconfirmed: another write changed", "h1")
    tab.follow("Rollouts")
    expect(tab.page.locator(".changes strong")).to_have_text(["Unconfirmed", "Done", "Aborted"])


def test_the_page_summarizes_10000_instances_and_catches_up_after_an_outage(
    tab: Tab, api: Api
) -> None:
    """Bars replace the per-instance markers, and the page indicates when the node is
    unreachable.
    """
    api.put({"many/size": b"1"})
    usual = {"State": "current", "Healthy": True, "Rollout": "", "Reason": ""}
    clients = [usual | {"Name": f"web-{number}"} for number in range(10_000)]
    listing = {"Clients": clients, "Unreachable": []}
    tab.page.route(re.compile("/v1/clients"), lambda route: route.fulfill(json=listing))
    tab.preset_token(MANAGEMENT)
    with Fleet(api, "many/", ["web-0"]).running() as fleet:
        rollout = fleet.roll_out(api, "size", b"2", ["1"], "1h")
        tab.open(f"rollouts/{rollout}")
        tab.expect_text("10,000 still run the old values")
        expect(tab.page.locator(".track .shares")).to_have_count(1)
        tab.page.route("**/v1/rollouts/*", lambda route: route.abort())
        tab.expect_text("This may be out of date")
        api.call("POST", f"rollouts/{rollout}/abort")
        tab.page.unroute("**/v1/rollouts/*")
        tab.expect_text("Aborted", "h1")
    expect(tab.page.locator("main .notice")).to_have_count(0)


@pytest.mark.parametrize(
    ("top", "other", "is_protected", "prefix"),
    [("list", 0, False, "list/"), ("ids", 7, False, "ids/1/"), ("shards", 0, True, "shards/1/")],
)
def test_a_rollout_of_a_list_item_covers_its_list(
    tab: Tab, api: Api, *, top: str, other: int, is_protected: bool, prefix: str
) -> None:
    """Otherwise, it would edit the wrong item if the list were reordered while it baked."""
    api.put({f"{top}/{other}/port": b"1", f"{top}/1/port": b"1"})
    if is_protected:
        with Client(api.url, MANAGEMENT) as client:
            client.protect(f"{top}/1/", [1, 2], bake="1h")
    tab.preset_token(MANAGEMENT)
    with Fleet(api, f"{top}/", ["a", "b"]).running():
        tab.open(f"keys/{top}/1/port?do=edit")
        tab.type("Value", "2")
        tab.press("Review change")
        tab.press("Start rollout")
        tab.expect_text("Step 1 of", "h1")
        (rollout,) = api.call("GET", f"rollouts?prefix={top}/")["Rollouts"]
    assert rollout["Prefix"] == prefix


def test_editor_of_a_protected_key_starts_the_rules_rollout(tab: Tab, api: Api) -> None:
    """The form uses the protection rule's steps, and the history flags an emergency write."""
    api.put({"safe/size": b"1"})
    with Client(api.url, MANAGEMENT) as client:
        client.protect("safe/", [1, 2, 3], bake="1h")
        client.apply("safe/", {"safe/size": "2"}, emergency=True, reason="fire")
    tab.preset_token(MANAGEMENT)
    with Fleet(api, "safe/", ["a"]).running():
        tab.open("keys/safe/size?do=edit")
        tab.type("Value", "3")
        tab.press("Review change")
        tab.expect_text("The prefix is protected")
        tab.press("Start rollout")
        tab.expect_text("Step 1 of 3", "h1")
        tab.press("Promote now")
        tab.type("Reason", "flood")
        tab.press("Promote as an emergency")
        tab.expect_text("Promoted, monitoring", "h1")
    tab.follow("Changes")
    tab.expect_text("flood")
    tab.expect_text("This was an emergency: skipped the canary phase.")


def test_a_drill_is_marked_and_cannot_be_promoted(tab: Tab, api: Api) -> None:
    """The page and the list show the drill's verdict instead of an aborted status."""
    api.put({"drilled/size": b"1"})
    tab.preset_token(MANAGEMENT)
    with Fleet(api, "drilled/", ["a", "b"]).running(), Client(api.url, MANAGEMENT) as client:
        drill = client.apply("drilled/", {"drilled/size": "0"}, drill=True, bake="1h")
        tab.open(f"rollouts/{drill.id}")
        tab.expect_text("Drill running", "h1")
        expect(tab.button("Promote now")).to_have_count(0)
        press_when_ready(tab, "Abort")
        tab.expect_text("Drill inconclusive", "h1")
    tab.open("rollouts?prefix=drilled/")
    tab.expect_text("Drill inconclusive in drilled/")


def test_error_rates_abort_a_rollout_unless_the_user_turns_them_off(tab: Tab, api: Api) -> None:
    """The page shows the request counts, and the editor offers the opt-out."""
    api.put({"rates/size": b"1"})
    tab.preset_token(MANAGEMENT)
    with Fleet(api, "rates/", ["a", "b", "c"]).running() as fleet:
        fleet.fails_requests = True
        tab.open(f"rollouts/{fleet.roll_out(api, 'size', b'2', ['1'], '1h')}")
        tab.expect_text("too many requests failed", "h1")
        tab.expect_text("requests failed with the change, 0 of", ".detail")
        has_marks(tab, failed=1, unchanged=2)
        tab.audit()

        tab.open("keys/rates/size?do=edit")
        tab.type("Value", "2")
        tab.press("Review change")
        tab.type("Bake time", "1s")
        tab.page.get_by_role("checkbox", name="Ignore error rates").press("Space")
        tab.press("Start rollout")
        tab.expect_text("Done: 1 key was written.", "h1")
        tab.expect_text("not evaluated (turned off for this rollout)")


def test_unregistered_processes_are_named_before_and_after_a_rollout(tab: Tab, api: Api) -> None:
    """They appear on the key's page, in the review, and in the outcome, always as plain text."""
    api.put({"mixed/size": b"1"})
    tab.preset_token(MANAGEMENT)
    with Fleet(api, "mixed/", ["consumer@host-1", SCRIPT], Unregistered=True).running():
        tab.open("keys/mixed/size?do=edit")
        tab.type("Value", "2")
        tab.press("Review change")
        tab.expect_text("consumer@host-1", ".blocker")
        with Fleet(api, "mixed/", ["web@host-1"]).running():
            tab.press("Check again")
            tab.expect_text("The rollout won't monitor these unregistered processes")
            tab.type("Bake time", "1s")
            tab.press("Start rollout")
            tab.expect_text("Done: 1 key was written.", "h1")
            tab.expect_text(SCRIPT, ".notice")
            tab.audit()
            tab.follow("mixed/size")
            tab.expect_text("2 are unregistered")
            tab.audit()


def test_a_failing_group_stops_a_rollout_but_leaves_the_repair_option(tab: Tab, api: Api) -> None:
    api.put({"groups/size": b"1"})
    tab.preset_token(MANAGEMENT)
    failing = {"Failing": True, "Problem": "no broker"}
    with (
        Fleet(api, "groups/", ["web"], Group="web").running(),
        Fleet(api, "groups/", ["worker"], Group="workers", Check=failing).running(),
    ):
        tab.open("keys/groups/size?do=edit")
        tab.type("Value", "2")
        tab.press("Review change")
        tab.expect_text("each group needs a healthy instance")
        tab.audit()
        tab.press("Start rollout")
        tab.expect_text("has no healthy instance")
        tab.expect_text("This change repairs failing instances")


def team_token(tab: Tab, prefix: str, permissions: str) -> str:
    """Create a token with the form, and return its secret."""
    tab.open("access/team")
    tab.type("Description", permissions)
    tab.type("Prefix", prefix)
    tab.page.get_by_role("radio", name=permissions).check()
    tab.press("Create token")
    tab.expect_text("Copy the token's secret now")
    notice = tab.page.locator(".notice", has_text="Created token").inner_text()
    return str(re.findall(r"[0-9a-f-]{36}", notice)[0])


def report(api: Api, secret: str, name: str, prefix: str) -> int:
    """Send one status report, and return the HTTP status."""
    body = {"Name": name, "Prefixes": [prefix], "Sequence": 1}
    url = f"{api.url}/v1/clients/process-{secret}"
    return requests.put(url, json=body, headers={"X-Consul-Token": secret}, timeout=60).status_code


def test_only_an_application_token_reports_and_people_do_not_block_rollouts(
    tab: Tab, api: Api
) -> None:
    tab.preset_token(MANAGEMENT)
    for permissions, status in ("Read only", 403), ("Read and write", 403), ("Application", 200):
        assert report(api, team_token(tab, "form/", permissions), permissions, "form/") == status
    names = [row["Name"] for row in api.call("GET", "clients?prefix=form/")["Clients"]]
    assert names == ["Application"]


def test_a_process_that_cannot_report_blocks_a_rollout_until_the_user_goes_ahead(
    tab: Tab, api: Api
) -> None:
    """The page gives its rule, even if it's the only process."""
    api.put({"shop/forgot/size": b"1"})
    tab.preset_token(MANAGEMENT)
    secret = api.limited_token("forgot")["SecretID"]
    rule = 'service_prefix "shop/forgot/" { policy = "write" }'

    def review() -> None:
        tab.open("keys/shop/forgot/size?do=edit")
        tab.type("Value", "2")
        assert report(api, secret, SCRIPT, "shop/forgot/") == 403
        tab.press("Review change")
        tab.expect_text(rule)
        tab.audit()

    def go_ahead(button: str) -> None:
        assert report(api, secret, SCRIPT, "shop/forgot/") == 403
        tab.press(button)
        tab.expect_text("Nothing was started")
        tab.page.get_by_role("checkbox", name="Go ahead without these processes").check()
        press_when_ready(tab, button)

    review()
    tab.expect_text("Can't start a rollout right now")
    with Fleet(api, "shop/forgot/", ["web"]).running():
        review()
        tab.type("Bake time", "1s")
        go_ahead("Start rollout")
        tab.expect_text("Done: 1 key was written.", "h1")

        tab.open("applications/shop/forgot/")
        tab.type("size", "0")
        tab.follow("Run as drill")
        go_ahead("Start drill")
        tab.expect_text("Drill running", "h1")


def test_a_reader_does_not_block_the_first_key_of_a_protected_prefix(tab: Tab, api: Api) -> None:
    """The page must not offer a plain write, which the server would refuse."""
    api.call("PUT", "protection/shop/first/", {"Steps": [1]})
    tab.preset_token(MANAGEMENT)
    tab.open("keys/shop/first/?do=new")
    tab.type("Name", "size")
    tab.type("Value", "1")
    assert report(api, api.limited_token("first")["SecretID"], "laptop", "shop/first/") == 403
    tab.press("Review change")
    tab.expect_text('service_prefix "shop/first/" { policy = "write" }')
    tab.type("Reason", "launch")
    tab.press("Create shop/first/size as an emergency")
    tab.expect_text("1", ".value")


def test_the_user_can_choose_the_first_canary(tab: Tab, api: Api) -> None:
    """Both forms suggest the names, and refuse an unknown one without starting anything."""
    api.put({"shop/chosen/size": b"1"})
    tab.preset_token(MANAGEMENT)

    def start(button: str, name: str) -> None:
        expect(tab.page.locator("#canary-names option")).to_have_count(3)
        canary = tab.page.get_by_role("combobox", name="First canary")
        canary.fill("web-9")
        tab.press(button)
        tab.expect_text('Choose one of these instead: "web-1", "web-2", "web-3"')
        tab.audit()
        canary.fill(name)
        press_when_ready(tab, button)
        tab.page.wait_for_url(re.compile(r"rollouts/\d+"))
        rollout = api.call("GET", "rollouts?prefix=shop/chosen/")["Rollouts"][0]
        assert rollout["Instances"] == [name]
        api.call("POST", f"rollouts/{rollout['ID']}/abort")

    with Fleet(api, "shop/chosen/", ["web-1", "web-2", "web-3"]).running():
        tab.open("keys/shop/chosen/size?do=edit")
        tab.type("Value", "2")
        tab.press("Review change")
        start("Start rollout", "web-3")

        tab.open("applications/shop/chosen/")
        tab.type("size", "0")
        tab.follow("Run as drill")
        start("Start drill", "web-2")


def test_the_editor_says_when_an_override_keeps_a_rollout_from_starting(tab: Tab, api: Api) -> None:
    api.put({"shop/hidden/size": b"1", "shop/override/size": b"5"})
    tab.preset_token(MANAGEMENT)
    body = {"Name": "web", "Prefixes": ["shop/hidden/", "shop/override/"], "Sequence": 1}
    api.call("PUT", "clients/overridden-1", body)
    tab.open("keys/shop/hidden/size?do=edit")
    tab.type("Value", "2")
    tab.press("Review change")
    tab.expect_text("overridden in shop/override/")
