"""Take screenshots of every web UI page and check its accessibility with axe.

Each page is captured in light and dark mode, at widths of 390 and 1,440 pixels. Fails if any page
has an error.
"""

import argparse
import itertools
import math
import tempfile
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import requests

from tests.support.cluster import Cluster, Node
from tests.support.many_keys import add_many_keys
from tests.support.ui.fleet import Fleet
from tests.support.ui.shop import DATABASE, KEYS, MANAGEMENT, WITH_ACL, Api
from tests.support.ui.tab import Tab, chromium

SETTINGS = WITH_ACL | {"KVORUM_START_COMMAND": "docker compose start NODE"}
KEY = "shop/prod/database"
PAGES = {
    "keys": "keys/shop/prod/",
    "keys-empty": "keys/team/",
    "key": f"keys/{KEY}",
    "key-binary": "keys/shop/prod/logo.png",
    "key-new": "keys/shop/?do=new",
    "key-delete": f"keys/{KEY}?do=delete",
    "folder-delete": "keys/shop/prod/?do=delete",
    "key-deleted": "keys/shop/prod/coupon",
    "changes": "changes?prefix=shop/",
    "search": "search?q=db-a",
    "members": "members",
    "member-add": "members/add",
    "member-remove": "members/remove?member=node3",
    "locks": "locks",
    "access": "access",
    "token": "access/tokens/new",
    "team-token": "access/team",
    "protection-form": "applications/shop/prod/?do=protect",
    "schema-form": "applications/shop/prod/?do=schema",
    "policy": "access/policies/new",
}


class Camera:
    """Saves screenshots of a browser tab to a directory."""

    def __init__(self, tab: Tab, directory: Path) -> None:
        self.tab = tab
        self._directory = directory

    def take(self, name: str, address: str | None = None) -> None:
        """Capture a URL, or the current page, in both themes and widths."""
        page = self.tab.page
        if address is not None:
            self.tab.open(address)
        self.tab.wait_loaded()
        page.get_by_text("Connecting to the cluster").wait_for(state="detached")
        page.mouse.click(0, 0)
        for width, theme in itertools.product((390, 1440), ("dark", "light")):
            page.set_viewport_size({"width": width, "height": 720})
            page.emulate_media(color_scheme=theme)
            page.screenshot(path=self._directory / f"{name}-{width}-{theme}.png", full_page=True)
            if (width, theme) in {(390, "dark"), (1440, "light")}:
                self.tab.audit()


@contextmanager
def customers(api: Api) -> Iterator[None]:
    """Send a few requests each second, so that the charts and the logs have something to show."""
    stopped = threading.Event()

    def visit() -> None:
        for number in itertools.count():
            with suppress(AssertionError, requests.RequestException):
                api.call("GET", f"kv/{KEY}")
                if number % 4 == 0:
                    api.call("PUT", "kv/warehouse/orders", number)
            if stopped.wait(0.1 + 0.03 * math.sin(number / 70)):
                return

    thread = threading.Thread(target=visit)
    thread.start()
    try:
        yield
    finally:
        stopped.set()
        thread.join()


def past(api: Api, node: Node) -> None:
    """Create the shop's keys in several changes, so that the history has something to show."""
    first = DATABASE.replace(": 20,", ": 10,").replace("2000", "500")
    imported = {KEY: first.encode(), "shop/prod/release": b"4.11.2", "shop/prod/coupon": b"WINTER"}
    policies = [{"Name": "global-management"}]
    token = api.call("PUT", "acl/token", {"Description": "ops", "Policies": policies})
    api = Api(node, token["SecretID"])
    api.by("import", "Imported from Consul").put(KEYS | imported)
    api.by("maria@laptop", "Reports need more time").put(
        {KEY: first.replace("500", "2000").encode()}
    )
    api.by("lena@office", "The winter sale is over").call("DELETE", "kv/shop/prod/coupon")
    api.by("jonas@laptop", "More connections for the sale").put({KEY: KEYS[KEY]})
    api.by("deploy-bot").put({"shop/prod/release": KEYS["shop/prod/release"]})


def instances(camera: Camera, api: Api) -> None:
    """Simulate forty instances, two of which reject a change."""
    prefix = "checkout/"
    key = "checkout/pool_size"
    api.by("import").put({key: b"20", f"{prefix}currency": b"EUR", f"{prefix}timeout": b"2.5"})
    old = api.revision(prefix)
    api.by("maria@laptop", "The checkout waits for connections at noon").put({key: b"48"})
    new = api.revision(prefix)

    def report() -> None:
        """Send health reports. Call this before each screenshot, or instances will show as lost."""
        for number in range(38):
            api.report(f"checkout@web-{number}", prefix, new)
        for number in (3, 4):
            api.report(f"invoices@worker-{number}", prefix, old, "pool_size must be at most 32")

    for name, path in (("key-instances", key), ("keys-instances", prefix)):
        report()
        camera.tab.open(f"keys/{path}")
        camera.tab.expect_text("38 of 40")
        camera.take(name)
    api.call("PUT", "protection/archive/", {"Steps": [1]})
    with (
        Fleet(api, "billing/", [f"host-{n}" for n in range(6)], Group="web").running() as fleet,
        Fleet(api, "billing/", ["host-0", "host-1"], Group="jobs").running(),
        Fleet(api, "billing/", ["error-rate"], Gate=True).running(),
        Fleet(api, "shop/test/", ["test-1", "test-2"]).running(),
        Fleet(api, "shop/prod/", ["shop-1", "shop-2", "shop-3"]).running(),
    ):
        rollout = fleet.roll_out(api, "vat_percent", b"19", ["1"], "5m", Gates=["error-rate"])
        report()
        camera.take("home", "")
        camera.take("rollout-groups", f"rollouts/{rollout}")
        api.call("POST", f"rollouts/{rollout}/promote")
        camera.tab.expect_text("Promoted, monitoring", "h1")
        api.put({"billing/vat_percent": b"20"})
        camera.tab.expect_text("Unconfirmed", "h1")
        camera.take("rollout-unconfirmed")


def rollouts(camera: Camera, api: Api) -> None:
    """Capture the schema editor, and a good and a bad rollout to forty instances."""
    tab = camera.tab
    prefix = "shop/prod/"
    maria = "maria@laptop"
    api.by("import").put({f"{prefix}pool_size": b"16"})
    rule = {"type": "integer", "minimum": 1, "maximum": 32}
    rule["description"] = "The number of connections that each instance opens to the database."
    api.by(maria).call("PUT", f"schema/{prefix}", {"properties": {"pool_size": rule}})
    fleet = Fleet(api, prefix, [f"shop@web-{number}" for number in range(1, 41)])
    with fleet.running():
        tab.open(f"keys/{prefix}pool_size?do=edit")
        tab.type("Value", "48")
        tab.expect_text("must be at most 32")
        camera.take("schema-edit")
        tab.type("Value", "20")
        tab.press("Review change")
        tab.type("Reason", "The checkout waits for connections at noon")
        tab.type("Your name", maria)
        tab.type("Bake time", "15s")
        camera.take("rollout-start")
        tab.press("Start rollout")
        tab.expect_text("Step 2 of 2", "h1")
        tab.expect_text("10 run the change")
        camera.take("rollout-running")
        tab.expect_text("Promoted, monitoring", "h1")
        tab.expect_text("Done", "h1")
        camera.take("rollout-done")
        bad = fleet.roll_out(
            api.by(maria, "Save connections"), "pool_size", b"2", ["1", "25%"], "1m"
        )
        camera.take("key-rollout", f"keys/{prefix}pool_size")
        tab.open(f"rollouts/{bad}")
        tab.page.wait_for_timeout(8000)  # the picture shall show some progress
        fleet.problem = "no free connection to the database"
        tab.expect_text("Aborted", "h1")
        camera.take("rollout-aborted")
    camera.take("rollouts", "rollouts")
    camera.take("changes-rollouts", f"changes?prefix={prefix}")


def application(camera: Camera, api: Api) -> None:
    """Capture drafts for healthy and failing instances, a comparison, and a revert."""
    tab = camera.tab
    prefix = "prod/cart/"
    values = {"db/pool": b"20", "db/password": b"hush", "level": b"info", "tracing": b"false"}
    rules = {"level": {"enum": ["debug", "info"], "description": "How much the service logs."}}
    for folder in (prefix, "prod/auth/", "staging/cart/"):
        api.by("import").put({folder + name: value for name, value in values.items()})
        api.call("PUT", f"schema/{folder}", {"properties": rules})
    api.by("jonas@laptop", "Save connections").put({f"{prefix}db/pool": b"2"})
    api.call("PUT", f"kv/{prefix}discount?ttl=1h", 10)
    api.put({"staging/cart/db/password": b"psst"})
    tab.open(f"applications/{prefix}?do=compare&with=staging/cart/")
    tab.page.get_by_role("checkbox", name="db/password").check()
    camera.take("compare")
    with Fleet(api, prefix, ["cart-1", "cart-2", "cart-3"]).running():
        tab.follow("Back to values")
        tab.type("db/pool", "24")
        tab.type("discount", "15")
        tab.press("Replace db/password")
        tab.type("New value of db/password", "a longer secret")
        camera.take("application")
        tab.follow("Run as drill")
        camera.take("drill")
        tab.follow("Back to values")
        tab.press("Review draft")
        camera.take("review")
    revision = api.revision(prefix)
    failure = {"Seconds": 0, "Index": revision, "Good": revision - 1}
    failing = {"Failing": True, "Passed": None, "Problem": "no free connection to the database"}
    with Fleet(api, prefix, ["cart-4", "cart-5"], Check=failing, Failure=failure).running():
        camera.take("review-no-rollout", f"applications/{prefix}?do=review")
        camera.take("application-failing", f"applications/{prefix}")
        tab.follow("Revert this change…")
        camera.take("revert-no-rollout")
        tab.press("Revert 1 key without a rollout")
        tab.expect_text(f"Back to {prefix}")
        camera.take("reverted")


def rules_and_secrets(camera: Camera, api: Api) -> None:
    """Capture a schema change, and a new secret under a protected prefix with no instances."""
    tab = camera.tab
    prefix = "prod/auth/"
    tab.open(f"applications/{prefix}?do=schema")
    tab.type("JSON Schema", tab.page.locator("textarea").input_value().replace("debug", "warning"))
    camera.take("schema-difference")
    api.call("PUT", f"protection/{prefix}", {"Steps": [1]})
    camera.take("secret", f"keys/{prefix}db/password?do=edit")
    tab.press("Replace value")
    tab.type("Value", "a longer secret")
    camera.take("secret-edit")
    tab.press("Review change")
    tab.expect_text("Can't start a rollout")
    camera.take("review-protected")


def reverting(camera: Camera) -> None:
    """Capture a change, and reverting it after the key has changed again."""
    camera.tab.open("changes?author=maria@laptop")
    camera.tab.page.locator(".changes .actions a").first.click()
    camera.take("change")
    camera.tab.follow("Revert this change…")
    camera.take("revert")


def limited(camera: Camera, api: Api) -> None:
    """Capture the pages without a token and with a token limited to one prefix."""
    camera.take("sign-in", "")
    camera.tab.sign_in(api.limited_token("shop-team")["SecretID"])
    camera.take("home-limited")
    camera.take("keys-limited", "keys/")
    camera.take("overview-limited", "cluster")
    camera.take("access-limited", f"access?key={KEY}")
    camera.tab.open("sign-in")
    camera.tab.sign_in(MANAGEMENT)
    camera.tab.expect_text("warehouse/")  # hidden from the limited token


def editing(camera: Camera, api: Api) -> None:
    """Capture an edit that runs into a conflict."""
    tab = camera.tab
    tab.open(f"keys/{KEY}?do=edit")
    tab.type("Value", DATABASE.replace(": 20,", ": 32"))
    tab.expect_text("Invalid JSON")
    camera.take("key-edit")
    tab.type("Value", DATABASE.replace(": 20,", ": 32,"))
    tab.press("Review change")
    tab.type("Reason", "The checkout waits for connections at noon")
    camera.take("key-review")
    api.put({KEY: DATABASE.replace("5432", "6432").encode()})
    tab.press(f"Save {KEY}")
    tab.expect_text("Not saved")
    camera.take("key-conflict")
    tab.press("Edit side by side")
    camera.take("key-conflict-edit")
    tab.follow("Cancel")


def pause_at_a_vote(tab: Tab, leader: str, kill: Callable[[], object]) -> None:
    """Kill the leader, and pause the open live page in the election that follows."""
    kill()
    tab.expect_text("wins the election", ".stage")
    tab.expect_text(f"{leader} stops", ".milestones")
    tab.page.locator(".events button", has_text=" votes for ").first.click()
    tab.expect_text("vote: yes", ".ring")


def failures(camera: Camera, cluster: Cluster, api: Api, own: Node) -> None:
    """Capture nodes failing in turn, from the leader to ``own``, which serves the page."""
    tab = camera.tab
    leader, other = (node for node in cluster.nodes if node is not own)
    if api.call("GET", "cluster/overview")["leader"] != leader.name:
        api.call("POST", f"cluster/transfer?to={leader.name}")
    camera.take("overview", "cluster")
    camera.take("live", "live")
    pause_at_a_vote(tab, leader.name, leader.kill)
    camera.take("live-election")
    tab.press("Go live")
    camera.take("live-one-down")
    tab.follow("Cluster")
    camera.take("overview-one-down")
    camera.take("home-one-down", "")
    camera.take("keys-one-down", PAGES["keys"])
    other.kill()
    tab.expect_text("View recovery steps", "#banner")
    tab.follow("Cluster")
    tab.expect_text("had no leader", ".events")
    camera.take("overview-no-quorum")
    camera.take("keys-no-quorum", PAGES["keys"])
    tab.follow("Cluster")
    own.kill()
    tab.expect_text("isn't responding", "#banner")
    camera.take("overview-node-gone")


def tour(camera: Camera, cluster: Cluster, keys: int) -> None:
    """Visit every page and state, using a tab connected to the last node."""
    api = Api(cluster.nodes[-1], MANAGEMENT)
    api.wait_for_token()
    api.wait_for_history()
    past(api, cluster.nodes[-1])
    session = api.lock("billing/leader", "invoice-worker-1")
    api.lock("warehouse/stocktaking", "nightly-stocktaking")
    camera.tab.open("")
    with customers(api):
        limited(camera, api)
        for name, address in (PAGES | {"session": f"locks/{session}"}).items():
            camera.take(name, address)
        reverting(camera)
        instances(camera, api)
        editing(camera, api)
        rollouts(camera, api)
        application(camera, api)
        rules_and_secrets(camera, api)
        failures(camera, cluster, api, cluster.nodes[-1])
    if keys:
        cluster.start_all()
        cluster.stop_all()  # Now the killed nodes have closed their files.
        for node in cluster.nodes:
            add_many_keys(node.data_dir, keys)
        cluster.start_all()
        camera.take("keys-million", f"keys/carts/?from=cart-{keys // 2:07}")
        camera.take("overview-million", "cluster")


def main() -> int:
    """Start a cluster and a browser, and take all screenshots."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=0, help="how many keys to add at the end")
    parser.add_argument(
        "--out",
        type=Path,
        default=Path(".ui-pictures"),
        help="output directory for the screenshots",
    )
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, chromium() as browser:
        cluster = Cluster(Path(directory), settings=SETTINGS, prefix="node")
        tab = Tab(browser, cluster.nodes[-1].url)
        try:
            cluster.start_all()
            tour(Camera(tab, arguments.out), cluster, arguments.keys)
        finally:
            cluster.stop_all()
            print(
                *tab.faults,
                f"{len(tab.faults)} page errors; screenshots saved in {arguments.out}",
                sep="\n",
            )
    return 1 if tab.faults else 0
