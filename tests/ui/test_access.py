"""Tokens and policies in a real browser."""

import re
from importlib.resources import files

import pytest
from playwright.sync_api import expect

from tests.support.ui.shop import MANAGEMENT, WITH_ACL, Api
from tests.support.ui.tab import SCRIPT, Tab

pytestmark = pytest.mark.processes

SETTINGS = WITH_ACL
AWAIT_REFUSAL = """async () => {
  const { cluster, watch } = await import(`${document.baseURI}static/cluster/connection.js`);
  await new Promise((resolve) => watch(undefined, () => cluster.streamError && resolve()));
}"""
SUBPAGES = [
    "keys/shop/",
    "keys/shop/?do=new",
    "keys/shop/?do=delete",
    "keys/shop/prod/database",
    *(f"keys/shop/prod/database?do={action}" for action in ("edit", "delete", "restore")),
    "applications/shop/prod/",
    *(
        f"applications/shop/prod/?do={action}"
        for action in ("compare", "review", "drill", "schema", "protect")
    ),
    "changes/1",
    "rollouts/1",
    "search?q=shop",
    *(f"access/{page}" for page in ("team", "revoke", "tokens/new", "policies/new")),
]


def test_every_route_renders_for_a_signed_out_visitor(tab: Tab) -> None:
    source = files("service.features.ui").joinpath("static/app.js").read_text(encoding="utf-8")
    sections = re.findall(r'\["([\w-]*)", \{ title:', source)
    assert "keys" in sections
    for address in sections + SUBPAGES:
        tab.open(address)
        assert "[object " not in tab.page.locator("main").inner_text(), address
        expect(tab.page.locator("h1"), address).not_to_have_text("Couldn't load this page")
    for address in ("applications", "keys/", "keys/shop/"):
        tab.open(address)
        tab.expect_text("Sign in with a token", "h1")
    tab.sign_in(MANAGEMENT)
    tab.expect_text("prod/", "table.keys")


def test_limited_token_sees_only_what_it_may_read(tab: Tab, api: Api) -> None:
    """The page explains what's hidden and stores the token in the tab."""
    token = api.limited_token("shop-team")
    tab.open("")
    tab.page.locator("[type=password]").fill(token["AccessorID"])
    tab.press("Sign in")
    tab.expect_text("Invalid token")
    tab.audit()
    tab.sign_in(token["SecretID"])
    tab.follow("Browse keys")
    tab.expect_text("Your token can read")
    expect(tab.page.locator("tbody th")).to_have_text(["shop/"])
    tab.follow("Cluster")
    tab.expect_text("You don't have permission to view the cluster")

    tab.open("keys/shop/prod/database")
    assert token["SecretID"] not in tab.page.content()
    tab.follow("Why?")
    tab.expect_text("Your token has read-only access to shop/prod/database")
    tab.expect_text('key_prefix "shop/prod/"', "tr:has-text('applied')")
    tab.audit()
    assert not [url for url in tab.requested if token["SecretID"] in url]
    assert tab.page.evaluate("[localStorage.length, document.cookie]") == [0, ""]

    api.call("DELETE", f"acl/token/{token['AccessorID']}")
    tab.follow("Keys")
    tab.expect_text("Your token has expired or was deleted")
    tab.press("Sign out")
    assert tab.page.evaluate("sessionStorage.length") == 0


def test_the_offline_banner_says_that_links_to_other_nodes_need_operator_access(
    tab: Tab, api: Api
) -> None:
    tab.open("")
    tab.sign_in(api.limited_token("offline-team")["SecretID"])
    tab.page.evaluate(AWAIT_REFUSAL)
    tab.page.context.set_offline(True)
    tab.expect_text('requires a token with operator = "read"', "#banner")


def test_policies_and_tokens_can_be_created_edited_and_deleted(tab: Tab, api: Api) -> None:
    tab.open("access")
    tab.follow("Sign in")
    tab.sign_in(MANAGEMENT)
    tab.follow("Access")
    tab.follow("New policy")
    tab.type("Name", "billing")
    tab.type("Rules", 'key_prefix "billing/" { policy = "wrte" }')
    tab.press("Save policy")
    tab.expect_text("the allowed values are read, list, write, deny")
    assert "&acl" not in tab.page.locator("main").inner_text()
    tab.type("Rules", 'key_prefx "billing/" { policy = "deny" }')
    tab.press("Save policy")
    tab.expect_text('unknown resource "key_prefx"')
    tab.type("Rules", 'identity "billing" { policy = "read" }')
    tab.press("Save policy")
    tab.expect_text("some rules have no effect")
    tab.follow("Edit")
    tab.type("Rules", 'key_prefix "billing/" { policy = "write" }')
    tab.audit()
    tab.press("Save policy")
    tab.expect_text("billing/", ".value")

    tab.follow("Access")
    tab.follow("New token")
    tab.page.get_by_label("billing").press("Space")
    tab.type("Description", "invoices")
    tab.page.get_by_label("Expires").select_option(label="In a day")
    tab.audit()
    tab.press("Save token")
    tab.expect_text("Saved token")
    assert "never" not in tab.page.locator("tr", has_text="invoices").inner_text()
    tab.type("Key", "billing/any")
    tab.press("Check")
    tab.expect_text("billing/any", ".verdict")
    tab.expect_text("Copy its secret now")
    tab.audit()
    tab.follow("invoices")
    tab.type("Description", SCRIPT)
    tab.press("Save token")
    tab.page.get_by_role("combobox").select_option(label=SCRIPT)
    tab.type("Key", "billing/vat_percent")
    tab.press("Check")
    tab.expect_text(f"“{SCRIPT}” can read and write billing/vat_percent")

    tab.follow(SCRIPT)
    tab.follow("Delete")
    tab.type("to confirm", SCRIPT)
    tab.press("Delete token")
    tab.expect_text("Deleted token")
    assert SCRIPT not in [token["Description"] for token in api.call("GET", "acl/tokens")]


def test_the_page_turns_access_control_on_without_locking_clients_out(tab: Tab, api: Api) -> None:
    """The command that denies anonymous clients is listed last."""
    api.call("POST", "cluster/acl", {"enabled": False})
    try:
        tab.open("access")
        order = re.compile("policy allow.*acl bootstrap.*with their tokens.*policy deny")
        expect(tab.page.locator("main")).to_contain_text(order)
        tab.audit()
    finally:
        api.call("POST", "cluster/acl", {"enabled": True, "default_policy": "deny"})
