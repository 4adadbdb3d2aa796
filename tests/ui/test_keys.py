"""Browsing and changing keys in a real browser."""

import os
import subprocess
import sys
from collections.abc import Callable
from datetime import datetime
from pathlib import Path

import pytest
import requests
from playwright.sync_api import Route, expect

from kvorum.formats.values import LITERAL, TEXT, tag_for_text
from tests.support.polling import wait_until
from tests.support.ui.shop import DATABASE, Api
from tests.support.ui.tab import SCRIPT, Tab

pytestmark = pytest.mark.processes

FLAGS_MAX = 2**64 - 1
# Tries all pairs of texts with up to four characters, and returns those that break a rule.
BROKEN_PAIRS = r"""async () => {
  const diff = await import(new URL("static/values/diff.js", document.baseURI));
  const texts = [""];
  for (const text of texts) if (text.length < 4) for (const c of "ab\r\n") texts.push(text + c);
  const inField = (text) => text.replace(/\r\n?/g, "\n");
  const holds = (old, edited) =>
    diff.merge(old, edited, old) === edited
    && diff.restoreLineEndings(old, inField(old)) === old
    && inField(diff.restoreLineEndings(old, inField(edited))) === inField(edited);
  return texts.flatMap((a) => texts.filter((b) => !holds(a, b)).map((b) => [a, b])).slice(0, 5);
}"""


def review(tab: Tab, text: str) -> None:
    """Enter a value and open the diff."""
    tab.type("Value", text)
    tab.press("Review change")


def save(tab: Tab, text: str) -> None:
    """Enter a value, review it, and press the button that saves it."""
    review(tab, text)
    tab.page.locator("form:has(.diff) .primary").press("Enter")


@pytest.mark.parametrize("has_clipboard_api", [True, False])
def test_copied_value_has_no_line_numbers(tab: Tab, has_clipboard_api: bool) -> None:
    """The trailing newline is preserved, and copying works without HTTPS."""
    tab.page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    tab.open("keys/shop/prod/limits.toml")
    tab.page.evaluate("navigator.clipboard.writeText('')")
    if not has_clipboard_api:
        tab.page.evaluate("navigator.clipboard.writeText = null")
    tab.press("Copy value")
    tab.expect_text("Copied")
    copied = tab.page.evaluate("navigator.clipboard.readText()")
    assert copied == "[orders]\nper_minute = 600\nburst = 50\n"


def test_keys_can_be_browsed_and_searched(tab: Tab, api: Api) -> None:
    """Every view has a URL, large folders are paginated, and search works by keyboard alone."""
    api.put({f"many/{number:02} %": b"" for number in range(60)})
    tab.open("keys/")
    tab.follow("many/")
    tab.follow("Next, from 50 %")
    expect(tab.page.locator("tbody tr")).to_have_count(10)
    tab.audit()
    tab.follow("59 %")
    expect(tab.page).to_have_url(f"{api.url}/ui/keys/many/59%20%25")
    tab.page.go_back()
    tab.follow("Previous")
    expect(tab.page.locator("tbody tr")).to_have_count(50)

    tab.page.keyboard.type("/od/datab\n")
    tab.expect_text("Found 1 key.")
    tab.audit()
    tab.page.keyboard.press("Tab")
    tab.page.keyboard.press("Enter")
    tab.expect_text('"pool_size": 20', ".value")
    tab.audit()

    tab.open("keys/shop/prod/logo.png")
    tab.expect_text("89 50 4E 47")
    expect(tab.page.get_by_role("link", name="Edit")).to_have_count(0)


def test_secrets_are_hidden_until_one_asks(tab: Tab, api: Api) -> None:
    """Values that look like secrets aren't in the DOM until the user reveals them."""
    hidden = dict.fromkeys(["db_password", "apiToken", "tls.key", "secrets/a"], b"hunter2")
    hidden |= {"db": b'{"Pass": "hunter2"}', "url": b"postgres://shop:hunter2@db/shop"}
    visible = dict.fromkeys(["passengers", "monkey", "keys/a"], b'{"key": "http://a:1/@b"}')
    api.put({f"vault/{name}": value for name, value in (hidden | visible).items()})
    for address, label, count in [
        ("keys/vault/", "Show", len(hidden) - 1),
        ("search?q=vault/", "Show", len(hidden)),
        ("keys/vault/?do=delete", "Show", len(hidden)),
        ("keys/vault/db_password", "Show value", 1),
        ("keys/vault/db?do=delete", "Show value", 1),
        ("keys/vault/?do=new", "Show both values", 1),
    ]:
        tab.open(address)
        if address.endswith("new"):
            tab.type("Key name", "db_password")
            review(tab, "another")
        expect(tab.button(label)).to_have_count(count)
        assert "hunter2" not in tab.page.content()
        tab.button(label).first.press("Enter")
        tab.expect_text("hunter2")


@pytest.mark.gate
def test_edit_is_validated_and_reviewed_before_saving(tab: Tab, api: Api) -> None:
    """Invalid JSON is rejected, the diff highlights the changed word, and only Save writes."""
    api.put({"edit/db": DATABASE.encode()}, Flags=FLAGS_MAX)
    tab.open("keys/edit/db")
    tab.follow("Edit")
    tab.type("Value", DATABASE.replace(": 20,", ": ,"))
    tab.expect_text("Go to line 5")
    tab.press("Review change")
    tab.expect_text("The value has a syntax error")
    tab.audit()
    changed = DATABASE.replace(": 20,", ": 32,")
    tab.type("Value", changed)
    tab.expect_text("Valid JSON")
    expect(tab.page.locator("main")).not_to_contain_text("The value has a syntax error")
    tab.press("Review change")
    expect(tab.page.locator(".diff mark")).to_have_text(["20", "32"])
    tab.audit()
    assert api.entry("edit/db")["Value"] == DATABASE.encode()
    tab.press("Save edit/db")
    tab.expect_text("Saved")
    entry = api.entry("edit/db")
    assert (entry["Value"], entry["Flags"]) == (changed.encode(), FLAGS_MAX)


@pytest.mark.parametrize("key", ["locked/note", "locked//note"])
def test_saving_changes_only_what_was_edited(tab: Tab, api: Api, key: str) -> None:
    """Flags, the lock, a BOM, and mixed line endings are preserved, even without the editor."""
    api.lock(key, "holder", b"\xef\xbb\xbfa\r\nb\nc\r\nd\re", FLAGS_MAX)
    before = api.entry(key)
    tab.page.route("**/editor.js", lambda route: route.abort())
    tab.open(f"keys/?key={key}&do=edit")
    save(tab, tab.page.locator("textarea").input_value().replace("c", "C"))
    tab.expect_text("Saved")
    after = api.entry(key)
    changes = {"Value": b"\xef\xbb\xbfa\r\nb\nC\r\nd\re", "ModifyIndex": after["ModifyIndex"]}
    assert after == before | changes


def test_saving_an_edited_value_keeps_its_type(tab: Tab, api: Api) -> None:
    """The type marker is only dropped once the text can't be mistaken for another type."""
    api.put({"marked/version": b"1.10"}, Flags=TEXT)
    for text, flags in (("1.20", TEXT), ("latest", 0)):
        tab.open("keys/?key=marked/version&do=edit")
        save(tab, text)
        tab.expect_text("Saved")
        assert api.entry("marked/version")["Flags"] == flags


def test_the_editor_marks_text_as_kv_put_does(tab: Tab, api: Api) -> None:
    """Flags that aren't a type marker belong to the user, so they stay."""
    api.put({"marked/debug": b"true"})
    tab.open("keys/?key=marked/debug&do=edit")
    save(tab, "False")
    tab.expect_text("Saved")
    assert api.entry("marked/debug")["Flags"] == LITERAL
    texts = ["TRUE", "false", "False\n", "1234e56", "12e4567", "1e6", "0.50", "-0.0", "100.0", "x"]
    texts += ["0.00000010", "1234567890.1234567890", "01.23456789012345678901", "0.1" + "0" * 30]
    texts += ["9" * 400 + ".5", "0." + "0" * 400 + "1", "1" + "0" * 22 + ".0", "1234e56\n"]
    script = """async (texts) => {
      const { withText } = await import(new URL("static/application/control.js", document.baseURI));
      const flagged = { value: new Uint8Array(), flags: 7 };
      return texts.map((text) => [withText(null, text).flags, withText(flagged, text).flags]);
    }"""
    assert tab.page.evaluate(script, texts) == [[tag_for_text(it.encode()), 7] for it in texts]


def test_saving_an_edited_value_keeps_the_expiry_time_of_the_key(tab: Tab, api: Api) -> None:
    """A TTL renewal during the edit is preserved, regardless of the browser's clock."""
    url = f"{api.url}/v1/kv/offer"

    def deadline(response: requests.Response) -> datetime:
        return datetime.fromisoformat(response.headers["X-Kvorum-Expires"])

    wait_until(lambda: requests.put(f"{url}?ttl=30d", b"old", timeout=60), "a TTL is accepted")
    tab.page.add_init_script("Date.now = () => 0")
    tab.open("keys/offer")
    tab.expect_text("Expiresin 30 days", ".facts")
    tab.follow("Edit")
    review(tab, "new")
    tab.expect_text("The key keeps its TTL")
    renewed = deadline(requests.put(f"{url}?ttl=60d", b"old", timeout=60))
    tab.press("Save offer")
    tab.expect_text("Expiresin 60 days", ".facts")
    saved = requests.get(f"{url}?raw", timeout=60)
    assert (saved.content, abs(deadline(saved) - renewed).days) == (b"new", 0)


def test_line_ends_are_shown_and_can_be_changed(tab: Tab, api: Api) -> None:
    """The editor and the review show CRLF, and the user can switch to LF. Duplicate keys are
    invalid.
    """
    api.put({"ends.yaml": b"a: 1\r\nb: 2\r\n"})
    tab.open("keys/ends.yaml?do=edit")
    expect(tab.page.get_by_label("Line endings")).to_have_value("crlf")
    review(tab, "c: 3\nc: 4\n")
    tab.expect_text("the key 'c' appears twice")
    tab.expect_text("The value has a syntax error")  # until then, the form ignores another review
    review(tab, "c: 3\nd: 4\n")
    tab.expect_text("Line endings: CRLF")
    tab.press("Keep editing")
    tab.page.get_by_label("Line endings").select_option("lf")
    save(tab, "c: 3\nd: 4\n")
    tab.expect_text("Saved")
    assert api.entry("ends.yaml")["Value"] == b"c: 3\nd: 4\n"


def test_merging_and_restoring_line_endings_never_alter_the_text_the_user_entered(tab: Tab) -> None:
    tab.open("search")
    assert tab.page.evaluate(BROKEN_PAIRS) == []


def test_edit_conflict_shows_both_versions(tab: Tab, api: Api) -> None:
    """Conflicts are detected on review and on save. Only edits to different lines can be merged."""
    api.put({"conflict": b"a\nb\nc\n"})
    tab.open("keys/conflict?do=edit")
    review(tab, "mine\nb\nc\n")
    tab.expect_text("After saving")
    api.put({"conflict": b"a\nb\ntheirs\n"})
    tab.press("Save conflict")
    tab.press("Merge changes")
    tab.press("Save conflict")
    tab.expect_text("Saved")
    assert api.entry("conflict")["Value"] == b"mine\nb\ntheirs\n"

    tab.follow("Edit")
    tab.type("Value", "blue")
    api.put({"conflict": b"red"})
    tab.press("Review change")
    tab.expect_text("was changed while you were editing")
    expect(tab.page.locator(".diff mark")).to_have_text(["red", "blue"])
    expect(tab.button("Merge changes")).to_have_count(0)
    tab.audit()
    tab.press("Edit side by side")
    expect(tab.page.locator(".theirs .code:visible")).to_have_text("red")
    expect(tab.page.locator("textarea:visible")).to_have_value("blue")
    expect(tab.page.locator(".differs mark")).to_have_text(["red", "blue"])
    tab.type("Your version", "red\nblue")
    expect(tab.page.locator(".differs")).to_have_text(["blue"])
    assert api.entry("conflict")["Value"] == b"red"


def test_editing_after_a_conflict_keeps_both_changes(tab: Tab, api: Api) -> None:
    """If the changes can be merged, the editor opens with the merged value."""
    api.put({"beside": b"a\nb\nc\n"})
    tab.open("keys/beside")
    tab.follow("Edit")
    expect(tab.page.locator("textarea:visible")).to_have_value("a\nb\nc\n")
    api.put({"beside": b"theirs\nb\nc\n"})
    review(tab, "a\nb\nmine\n")
    tab.press("Edit side by side")
    expect(tab.page.locator("textarea:visible")).to_have_value("theirs\nb\nmine\n")


@pytest.mark.parametrize("status", [200, 405])
def test_a_proxys_page_is_shown_as_an_unknown_outcome(tab: Tab, status: int) -> None:
    def serve_page(route: Route) -> None:
        route.fulfill(status=status, body="<html>Back soon</html>")

    tab.page.route(lambda url: "cas=0" in url, serve_page)
    tab.open("keys/proxied?do=edit")
    save(tab, "once")
    tab.expect_text("Couldn't confirm that your change was saved")


def test_lost_response_is_shown_as_an_unknown_outcome(tab: Tab, api: Api) -> None:
    """The outcome stays unknown until a retry resolves it."""

    def lose_response(route: Route) -> None:
        route.fetch()
        route.abort()

    def reject(route: Route) -> None:
        route.fulfill(status=500, headers={"X-Kvorum-Outcome": "rejected"}, body="No leader")

    attempts = [lose_response, reject, Route.continue_]

    def next_attempt(route: Route) -> None:
        attempts.pop(0)(route)

    tab.page.route(lambda url: "cas=0" in url, next_attempt)
    tab.open("keys/lost?do=edit")
    save(tab, "once")
    tab.expect_text("Couldn't confirm that your change was saved")
    first = api.entry("lost")
    tab.press("Create lost")
    tab.expect_text("No leader")
    tab.expect_text("Couldn't confirm that your change was saved")
    tab.press("Create lost")
    tab.expect_text("The key already has this value")
    assert api.entry("lost") == first


def test_keys_with_odd_names_are_edited_exactly(tab: Tab, api: Api) -> None:
    """The page changes exactly the key that its link names."""
    shown = {"odd/..": "..", "odd/?#%2F+é": "?#%2F+é", "odd/a\n": r"a\u{a}"}
    shown["odd/"] = "(folder key)"
    api.put(dict.fromkeys(shown, b"old"))
    not_utf8 = f"{api.url}/v1/kv/odd/%FF?raw"
    requests.put(not_utf8, b"old", timeout=60).raise_for_status()
    tab.open("keys/")
    for name in [*shown.values(), r"\xFF"]:
        tab.follow("odd/")
        tab.follow(name)
        tab.follow("Edit")
        save(tab, name)
        tab.expect_text("Saved")
        tab.follow("Keys")
    assert {key: api.entry(key)["Value"].decode() for key in shown} == shown
    assert requests.get(not_utf8, timeout=60).content == rb"\xFF"


def test_html_in_a_key_is_escaped_while_creating_viewing_and_deleting_it(
    tab: Tab, api: Api
) -> None:
    """Covers names, values, and reasons. Deleting requires typing the key's name."""
    key = f"script/{SCRIPT}"
    tab.open("keys/script/")
    tab.follow("New key")
    tab.type("Name", SCRIPT)
    tab.type("Value", SCRIPT)
    tab.press("Review change")
    tab.expect_text(SCRIPT, ".diff")
    tab.type("Reason", f"{SCRIPT} €")
    tab.press(f"Create {key}")
    for part in (".value", "h1", "main > .notice"):
        tab.expect_text(SCRIPT, part)
    tab.follow("script/")
    tab.expect_text(SCRIPT, "td code")
    tab.follow(SCRIPT)
    tab.follow("Delete")
    tab.type("to confirm", "script/")
    expect(tab.button("Delete key")).to_be_disabled()
    tab.type("to confirm", key)
    tab.audit()
    tab.press("Delete key")
    tab.expect_text("Deleted script/")
    expect(tab.page).to_have_url(f"{api.url}/ui/keys/")
    assert api.entry(key) is None


def test_deleting_a_folder_keeps_sibling_keys_with_the_same_name_prefix(tab: Tab, api: Api) -> None:
    """The delete request also includes the reason."""
    keys = ["old/a", "old/b/c", "old", "older/a"]
    api.put(dict.fromkeys(keys, b""))
    tab.open("keys/old/")
    expect(tab.page.get_by_role("link", name="Delete")).to_have_count(0)
    tab.page.get_by_text("More actions").press("Enter")
    tab.follow("Delete this folder…")
    tab.type("to confirm", "old/")
    expect(tab.page.locator("tbody th")).to_have_text(["old/a", "old/b/c"])
    tab.type("Reason", "unused")
    with tab.page.expect_request(lambda request: request.method == "DELETE") as sent:
        tab.press("Delete 2 keys")
    assert sent.value.headers["x-change-reason"] == "unused"
    tab.expect_text("Deleted old/")
    assert [key for key in keys if api.entry(key)] == ["old", "older/a"]


def test_shell_commands_shown_on_the_key_page_read_that_key(tab: Tab, api: Api) -> None:
    """The commands work even if the key contains shell metacharacters."""
    api.put({"-it's $HOME": b"copied"})
    tab.open("keys/-it's%20$HOME")
    environ = os.environ | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    for label, program in {"curl": "sh", "kvorum": "sh", "Python": sys.executable}.items():
        tab.press(label)
        text = tab.page.locator(".command code").inner_text()
        assert b"copied" in subprocess.check_output([program, "-c", text], env=environ)


def test_page_ends_the_session_that_holds_a_lock(tab: Tab, api: Api) -> None:
    api.lock("jobs/report", SCRIPT)
    tab.open("keys/jobs/report")
    tab.expect_text(f"held by {SCRIPT}")
    tab.open("locks")
    tab.expect_text("after 1 hour without renewal")
    tab.audit()
    tab.follow(SCRIPT)
    tab.expect_text("jobs/report")
    tab.type("to confirm", SCRIPT)
    tab.press("Destroy session")
    tab.expect_text("Destroyed session")
    assert not api.entry("jobs/report").get("Session")


def test_ui_works_under_a_proxy_path(new_tab: Callable[..., Tab], api: Api) -> None:
    """All requests stay under the proxy's path. Uses a phone viewport and the dark theme."""
    outside = f"{api.url}/tools/config"
    tab = new_tab(outside, color_scheme="dark", viewport={"width": 390, "height": 800})
    # The URL rewrite is invisible to the page.
    tab.page.route(
        "**", lambda route: route.continue_(url=route.request.url.replace(outside, api.url))
    )
    tab.open("keys/shop/prod/")
    tab.audit()
    tab.follow("currency")
    tab.expect_text(f"{outside}/v1/kv/shop/prod/currency")
    tab.page.unroute_all(behavior="ignoreErrors")
