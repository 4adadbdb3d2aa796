"""Browser tests for finding configuration that has no schemas or instances."""

import pytest
from playwright.sync_api import expect

from kvorum import Client
from tests.support.ui.shop import MANAGEMENT, WITH_ACL, Api
from tests.support.ui.tab import SCRIPT, Tab

pytestmark = pytest.mark.processes

SETTINGS = WITH_ACL
FOLDER_LINKS = ".folders div > a"


@pytest.fixture(autouse=True)
def _empty_store(api: Api) -> None:
    api.call("PUT", "txn", [{"KV": {"Verb": "delete-tree", "Key": ""}}])


def open_home(tab: Tab, secret: str = MANAGEMENT) -> None:
    tab.preset_token(secret)
    tab.open("")


@pytest.mark.parametrize(
    ("layout", "width"),
    [("api/{}/", 1440), ("api/{}/", 390), ("{}/api/", 1440), ("config/team/api/{}/", 390)],
)
def test_home_page_leads_to_comparing_environments(
    tab: Tab, api: Api, layout: str, width: int
) -> None:
    staging, prod = layout.format("staging"), layout.format("prod")
    api.put({f"{staging}db/pool": b"5", f"{prod}db/pool": b"20"})
    tab.page.set_viewport_size({"width": width, "height": 800})
    open_home(tab)
    tab.audit()
    tab.follow(f"Compare {staging}")
    tab.follow(prod)
    tab.expect_text("1 difference")
    expect(tab.page.locator(".sides thead th")).to_have_text(["Name", staging, prod])
    tab.expect_text("db/pool", ".sides")
    tab.expect_text(f"copy from {prod} into your draft for {staging}")


def test_folder_opens_as_a_table_and_the_key_browser_offers_compare(tab: Tab, api: Api) -> None:
    api.put({"api/prod/pool": b"20"})
    open_home(tab)
    expect(tab.page.locator(".folders small")).to_have_text(["1 key", "1 key · Compare"])
    tab.follow("api/prod/")
    tab.expect_text("pool", ".application")
    tab.follow("Browse keys")
    tab.expect_text("This folder contains 1 key")
    tab.follow("Compare")
    tab.expect_text("Compare api/prod/", "h1")


def test_only_readable_folders_are_listed_and_counted(tab: Tab, api: Api) -> None:
    api.put({"api/staging/pool": b"5", "api/prod/pool": b"20", "payroll/day": b"1"})
    rules = 'key_prefix "api/staging/" { policy = "read" }'
    api.call("PUT", "acl/policy", {"Name": "staging", "Rules": rules})
    token = api.call("PUT", "acl/token", {"Policies": [{"Name": "staging"}]})
    tab.open("")
    tab.expect_text("Sign in with a token", "h1")
    open_home(tab, token["SecretID"])
    expect(tab.page.locator(FOLDER_LINKS)).to_have_text(["api/", "staging/"])
    tab.expect_text("1 key", ".folders tbody th")


def test_compare_does_not_offer_to_delete_keys_that_acls_hide(tab: Tab, api: Api) -> None:
    api.put({"api/staging/pool": b"5", "api/staging/host": b"a"})
    api.put({"api/prod/pool": b"20", "api/prod/host": b"b"})
    rules = 'key_prefix "api/" { policy = "write" } key "api/prod/host" { policy = "deny" }'
    api.call("PUT", "acl/policy", {"Name": "partial", "Rules": rules})
    token = api.call("PUT", "acl/token", {"Policies": [{"Name": "partial"}]})
    open_home(tab, token["SecretID"])
    tab.follow("Compare api/staging/")
    tab.follow("api/prod/")
    tab.expect_text("Only the keys that your token can read in api/prod/")
    expect(tab.page.locator(".sides label code")).to_have_text(["pool"])

    api.put({"api/staging/new": b"1"})
    tab.open("applications/api/prod/?do=compare&with=api/staging/")
    tab.expect_text("Compare api/prod/")
    tab.expect_text("Only the keys that your token can read in api/prod/")
    expect(tab.page.locator(".sides label code")).to_have_text(["new", "pool"])


@pytest.mark.parametrize(("own", "other"), [("prod", "staging"), ("staging", "prod")])
def test_compare_says_when_it_stops_checking_missing_keys(
    tab: Tab, api: Api, own: str, other: str
) -> None:
    api.put({"api/staging/pool": b"5", "api/prod/pool": b"5"})
    with Client(api.url, token=MANAGEMENT) as client:
        client.apply("api/", {f"api/staging/flag{number}": b"1" for number in range(1002)})
    rules = 'key_prefix "api/" { policy = "write" } key "api/prod/host" { policy = "deny" }'
    api.call("PUT", "acl/policy", {"Name": f"compare-{own}", "Rules": rules})
    token = api.call("PUT", "acl/token", {"Policies": [{"Name": f"compare-{own}"}]})
    tab.preset_token(token["SecretID"])
    tab.open(f"applications/api/{own}/?do=compare&with=api/{other}/")
    expect(tab.page.locator(".sides label code")).to_have_count(1000)
    tab.expect_text("2 keys in api/staging/ couldn't be compared")
    assert sum("/ui/access" in url and "flag" in url for url in tab.requested) == 1000


def test_folders_with_unusual_names_can_be_opened(tab: Tab, api: Api) -> None:
    api.put({"../dots": b"1", f"{SCRIPT}/pool": b"1"})
    open_home(tab)
    tab.expect_text(SCRIPT, ".folders")
    tab.follow("../")
    tab.expect_text("dots", "table.keys")


def test_wide_and_deep_store_takes_a_bounded_number_of_listings(tab: Tab, api: Api) -> None:
    api.put({f"team-{number}/a/b/c/pool": b"1" for number in range(40)})
    open_home(tab)
    tab.expect_text("only covers the first keys and folders")
    expect(tab.page.locator(".folders tbody tr")).to_have_count(30)
    assert len({url for url in tab.requested if "/ui/tree?prefix=team-" in url}) == 30


@pytest.mark.parametrize("item", ["users/{}/", "users[{}]."])
def test_compare_copies_a_list_only_as_a_whole(tab: Tab, api: Api, item: str) -> None:
    """Staging's first user is production's second one. Numeric IDs are copied one by one."""
    first, second = item.format(0), item.format(1)
    staging = {f"{first}name": b"eve", f"{first}role": b"admin", "pages/404": b"a"}
    prod = {f"{first}name": b"ada", f"{first}role": b"guest", f"{second}name": b"eve"}
    api.put({f"api/staging/{key}": value for key, value in staging.items()})
    api.put({f"api/prod/{key}": value for key, value in (prod | {"pages/500": b"b"}).items()})
    tab.preset_token(MANAGEMENT)
    tab.open("applications/api/prod/?do=compare&with=api/staging/")
    for name in (f"{first}role", "pages/404"):
        tab.page.get_by_role("checkbox", name=name).check()
    tab.press("Copy to draft")
    tab.expect_text("Nothing was copied: only part of users is selected")
    tab.expect_text(f"also select {first}name and {second}name")
    for name in (f"{first}name", f"{second}name"):
        tab.page.get_by_role("checkbox", name=name).check()
    tab.press("Copy to draft")
    tab.press("Review draft")
    tab.press("Save 4 keys")
    tab.expect_text("Saved 4 keys")
    with Client(api.url, token=MANAGEMENT) as client:
        saved = {
            row.key.removeprefix("api/prod/"): row.value for row in client.entries("api/prod/")
        }
    assert saved == staging | {"pages/500": b"b"}


def test_compare_does_not_copy_a_list_that_acls_may_hide_part_of(tab: Tab, api: Api) -> None:
    for environment in ("staging", "prod"):
        api.put({f"api/{environment}/db/0/{name}": environment.encode() for name in ("host", "pw")})
    rules = 'key_prefix "api/" { policy = "write" } key "api/staging/db/0/pw" { policy = "deny" }'
    api.call("PUT", "acl/policy", {"Name": "part-of-list", "Rules": rules})
    token = api.call("PUT", "acl/token", {"Policies": [{"Name": "part-of-list"}]})
    tab.preset_token(token["SecretID"])
    tab.open("applications/api/prod/?do=compare&with=api/staging/")
    tab.page.get_by_role("checkbox", name="db/0/host").check()
    tab.press("Copy to draft")
    tab.expect_text("Nothing was copied: your token may not see all of db")
