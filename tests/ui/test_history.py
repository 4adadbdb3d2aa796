"""Browser tests for finding and reverting changes, and for the instance list."""

import re
import time
from base64 import b64encode
from collections.abc import Callable
from urllib.parse import quote

import pytest
import requests
from playwright.sync_api import expect

from kvorum.formats.secrets import line_masks
from kvorum.formats.values import get_flags, to_keys
from tests.support.polling import wait_until
from tests.support.secret_cases import (
    BOOLEANS,
    DECLARED,
    DECLARED_PATTERNS,
    DOCUMENTS,
    SPRING,
    WHOLLY_HIDDEN,
    edited,
)
from tests.support.ui.shop import MANAGEMENT, WITH_ACL, Api
from tests.support.ui.tab import SCRIPT, Tab

pytestmark = pytest.mark.processes

SETTINGS = WITH_ACL


@pytest.fixture
def admin(tab: Tab) -> Tab:
    """A tab with the management token. It has not loaded a page yet."""
    tab.preset_token(MANAGEMENT)
    return tab


def values(api: Api, *keys: str) -> list[bytes | None]:
    """Return the keys' current values, with None for missing keys."""
    return [entry["Value"] if (entry := api.entry(key)) else None for key in keys]


def revert(tab: Tab, text: str) -> None:
    """Click "Revert" on the change that contains the given text."""
    row = tab.page.locator(".changes li", has_text=text)
    row.get_by_role("link", name="Revert").press("Enter")
    tab.expect_text("Revert this change?")


def test_a_user_with_a_token_for_one_prefix_can_revert_on_a_phone_screen(
    new_tab: Callable[..., Tab], api: Api
) -> None:
    """The user finds a change buried under many newer ones, reverts it, and undoes the revert."""
    keys = ("shop/test/limit", "shop/test/added")
    api.put({keys[0]: b"120"})
    api.by(SCRIPT, f"Trying {SCRIPT}").put({keys[0]: b"0", keys[1]: SCRIPT.encode()})
    for number in range(50):
        api.by("robot").put({"shop/test/counter": b"%d" % number})
    api.put({"billing/hidden": b"1"})
    tab = new_tab(api.url, color_scheme="dark", viewport={"width": 390, "height": 800})
    tab.open("changes")
    tab.sign_in(api.limited_token("shop-team")["SecretID"])
    expect(tab.page.locator(".changes li")).to_have_count(50)
    assert "billing" not in tab.page.content()
    tab.follow("Older changes")
    tab.expect_text("created shop/test/added; changed shop/test/limit 120 → 0")
    tab.type("Author", SCRIPT)
    tab.press("Filter")
    expect(tab.page.locator(".changes li")).to_have_count(1)
    tab.audit()
    revert(tab, f"Trying {SCRIPT}")
    tab.type("Reason", "Nothing could be ordered")
    tab.audit()
    assert values(api, *keys) == [b"0", SCRIPT.encode()]
    tab.press("Revert 2 keys")
    tab.expect_text("shop-team (web UI) changed 2 keys")
    tab.expect_text("Nothing could be ordered", "h1")
    assert values(api, *keys, "shop/test/counter") == [b"120", None, b"49"]
    tab.follow("Undo this revert…")
    tab.type("Your name", "Zoë")
    tab.press("Revert 2 keys")
    tab.expect_text("Zoë (shop-team) changed 2 keys")
    assert values(api, *keys) == [b"0", SCRIPT.encode()]

    api.put({"shop/prod/currency": b"USD"})
    tab.follow("Changes")
    tab.expect_text("Reverted by change", ".changes li:has-text('Nothing could be ordered')")
    revert(tab, "EUR → USD")
    tab.expect_text("This change can't be reverted")


def test_an_undo_shows_and_restores_a_ttl(admin: Tab, api: Api) -> None:
    """This holds for reverting a change and for restoring a revision, unless the TTL has ended."""

    def deadline() -> str | None:
        url, headers = f"{api.url}/v1/kv/ttl/banner", {"X-Consul-Token": MANAGEMENT}
        return requests.get(url, headers=headers, timeout=60).headers["X-Kvorum-Expires"]

    api.call("PUT", "kv/ttl/banner?ttl=1h", 1)
    original = deadline()
    api.by("jonas", "made it permanent").put({"ttl/banner": b"0"})
    admin.open("changes")
    admin.expect_text("changed ttl/banner 1 → 0 (no TTL)")
    revert(admin, "made it permanent")
    admin.expect_text("After revert · expires")
    admin.press("Revert 1 key")
    admin.expect_text("you can undo it")
    assert deadline() == original

    api.call("DELETE", "kv/ttl/banner")
    admin.open("keys/ttl/banner")
    admin.follow("Restore…")
    admin.press("Restore ttl/banner")
    admin.expect_text("Restored")
    assert deadline() == original

    api.call("PUT", "kv/ttl/banner?ttl=1s", 2)
    wait_until(lambda: not api.entry("ttl/banner"), "the key expires")
    admin.open("changes")
    revert(admin, "the TTL has ended")
    admin.expect_text("The previous TTL has ended for ttl/banner")


def test_reverting_a_change_overwrites_later_edits_only_if_the_user_confirms(
    admin: Tab, api: Api
) -> None:
    """Later edits to other lines are preserved. Conflicting edits are shown before being
    dropped.
    """
    admin.open("cluster")
    api.put({"later": b"a\nb\nc\n"})
    api.by("jonas", "the mistake").put({"later": b"bad\nb\nc\n"})
    api.by("maria", "the improvement").put({"later": b"bad\nb\ngood\n"})
    revert(admin, "the mistake")  # the overview has followed these changes
    admin.expect_text("the improvement", ".notice")
    admin.press("Revert and keep later changes")
    admin.expect_text("you can undo it")
    assert values(api, "later") == [b"a\nb\ngood\n"]

    api.put({"later": b"other\n"})
    admin.follow("Changes")
    revert(admin, "the mistake")
    expect(admin.button("Revert and keep later changes")).to_have_count(0)
    api.put({"later": b"unseen\n"})
    admin.press("Revert 1 key and discard later changes")
    admin.expect_text("unseen", ".diff")
    assert values(api, "later") == [b"unseen\n"]
    admin.press("Revert 1 key and discard later changes")
    admin.expect_text("you can undo it")
    assert values(api, "later") == [b"a\nb\nc\n"]


def test_key_page_lists_and_restores_revisions(admin: Tab, api: Api) -> None:
    """The page updates live without losing focus, and restoring a value also restores its flags."""
    key = "revised/../é"
    api.by("maria", "first").put({key: b"one"}, Flags=2**64 - 1)
    api.by("jonas", SCRIPT).put({key: b"two"})
    admin.open(f"keys/?key={key}")
    chosen = admin.page.get_by_role("button", name=SCRIPT)
    chosen.press("Enter")
    api.by("lena").put({key: b"three"})
    admin.expect_text("three", ".value")
    expect(chosen).to_be_focused()
    expect(admin.page.locator(".diff mark")).to_have_text(["one", "two"])
    admin.audit()
    admin.follow("Restore previous value…")
    expect(admin.page.locator(".diff mark")).to_have_text(["three", "one"])
    admin.press(f"Restore {key}")
    admin.expect_text("Restored the value of change", ".revisions")
    entry = api.entry(key)
    assert (entry["Value"], entry["Flags"]) == (b"one", 2**64 - 1)


def test_a_deleted_folder_is_found_and_brought_back(admin: Tab, api: Api) -> None:
    """Folders show who changed their keys. Deleted keys can be found by searching or browsing."""
    url = f"{api.url}/v1/kv/gone/sub/%FF?raw"
    headers = {"X-Consul-Token": MANAGEMENT}
    requests.put(url, b"\0binary", headers=headers, timeout=60).raise_for_status()
    api.by("maria").put({"gone/sub/needle": b"v"})
    admin.open("keys/gone/sub/")
    admin.expect_text("maria (", "tr:has-text('needle')")
    api.by("jonas").call("DELETE", "kv/gone/?recurse")
    admin.expect_text("All keys in this folder were deleted")
    admin.page.get_by_label("Search keys").fill("NEEDLE")
    admin.page.keyboard.press("Enter")
    admin.expect_text("jonas (", ".deleted")
    admin.follow("gone/sub/needle")
    admin.expect_text("This key was deleted by")
    admin.follow("Keys")
    admin.follow("gone/")
    admin.follow("sub/")
    admin.audit()
    admin.page.locator("tr", has_text=r"\xFF").get_by_text("Restore…").press("Enter")
    admin.press(r"Restore gone/sub/\xFF")
    admin.expect_text("Restored")
    assert requests.get(url, headers=headers, timeout=60).content == b"\0binary"


def test_history_hides_secrets_and_marks_purged_values(admin: Tab, api: Api) -> None:
    """The pages also explain how to enable value retention."""
    api.put({"vault/db": b"password=hunter2"})
    api.put({"vault/db": b"moved"})
    index = api.entry("vault/db")["ModifyIndex"]
    admin.open("search")
    for link in ("Changes", f"Change {index}", "Revert this change…", "vault/db"):
        admin.follow(link)
        admin.expect_text("vault/")
        assert "hunter2" not in admin.page.content()
    admin.press("Show diff")
    admin.expect_text("hunter2")
    admin.follow("Delete")
    admin.expect_text("You can undo this")
    admin.follow("Cancel")

    api.call("DELETE", "history/vault/db")
    admin.page.clock.set_fixed_time(time.time() + 3600)  # an open page reloads its data at times
    admin.expect_text("value purged")
    admin.follow("Delete")
    api.call("PUT", "retention", {"Values": [{"Prefix": "", "Keep": False}]})
    try:
        admin.follow("Cancel")
        admin.expect_text("kvorum retention --keep-values ''")
        expect(admin.page.get_by_role("link", name="Restore")).to_have_count(0)
        admin.follow("Delete")
        admin.expect_text("can't be undone")
    finally:
        api.call("PUT", "retention", {"Values": [{"Prefix": "", "Keep": None}]})


def test_clients_page_updates_when_instances_report_their_status(
    new_tab: Callable[..., Tab], api: Api
) -> None:
    """The pages use the server's wording and render names and rules as plain text."""
    prefix = "shop/fleet/"
    api.put({f"{prefix}pool_size": b"20", f"{prefix}currency": b"EUR"})
    old = api.revision(prefix)
    api.put({f"{prefix}pool_size": b"48"})
    new = api.revision(prefix)
    api.report("fine", prefix, new)
    api.report("slow", prefix, old)
    api.report(SCRIPT * 8, prefix, old, f"pool_size {SCRIPT}")
    tab = new_tab(api.url, color_scheme="dark", viewport={"width": 390, "height": 800})
    tab.preset_token(api.limited_token("fleet-team")["SecretID"])
    tab.open(f"keys/{prefix}")
    headline, *others = api.call("GET", f"clients?prefix={prefix}")["Summary"].split("; ")
    expect(tab.page.locator(".instances h2")).to_have_text(headline)
    expect(tab.page.locator(".instances .groups p")).to_have_text(others)
    expect(tab.page.locator(".instances code")).to_have_text([SCRIPT * 8, "slow"])
    expect(tab.page.locator(".instance-icons .instance")).to_have_count(3)

    tab.follow("currency")  # its own last change is not the revision that was rejected
    tab.expect_text(f"1 of 3 instances uses revision {new}")
    tab.press("Show more")
    api.report("slow", prefix, new)
    tab.expect_text("2 are up to date")
    expect(tab.button("Show less")).to_be_focused()
    tab.audit()

    tab.page.route(re.compile("/v1/clients"), lambda route: route.fulfill(status=403))
    expect(tab.page.locator(".instances")).to_be_empty()
    tab.expect_text("EUR", ".value")


def test_pages_omit_history_if_it_cannot_be_loaded(admin: Tab) -> None:
    admin.page.route("**/v1/heads*", lambda route: route.fulfill(status=500))
    admin.open("keys/shop/prod/")
    admin.requested.clear()
    admin.expect_text("Size", "thead")
    expect(admin.page.get_by_role("link", name="Changes")).to_have_count(0)
    admin.follow("release")
    admin.expect_text("4.12.0", ".value")
    admin.follow("Cluster")
    admin.expect_text("Cluster requests per second")
    assert not [url for url in admin.requested if "/v1/history" in url or "/v1/changes" in url]


def test_differences_hide_the_same_lines_as_the_command_line(admin: Tab, api: Api) -> None:
    """Secret lines aren't in the DOM until the user reveals them."""
    for text in (SPRING, edited(SPRING)):
        api.put({"spring/data": text.encode()})
    admin.open(f"changes/{api.entry('spring/data')['ModifyIndex']}")
    expect(admin.page.locator("ins")).to_have_text(["password: (hidden)", "pool: shown3"])
    assert "hunter" not in admin.page.content()
    admin.audit()
    admin.press("Show hidden lines")
    admin.expect_text("hunter3")

    script = """async (cases) => {
      const { lineMasks } = await import(new URL("static/values/secrets.js", document.baseURI));
      return cases.map(([key, texts]) => lineMasks(key, texts))
        .map((masks) => masks && Object.fromEntries(masks));
    }"""
    values = [*(("data", text) for text in DOCUMENTS), *WHOLLY_HIDDEN]
    cases = [(key, [text, edited(text)]) for key, text in values]
    assert admin.page.evaluate(script, cases) == [line_masks(*case) for case in cases]

    script = """async ([patterns, keys]) => {
      const load = (path) => import(new URL(`static/${path}`, document.baseURI));
      const { encodeKey } = await load("keys/paths.js");
      const { isDeclaredSecret, setSecretPatterns } = await load("values/declared-secrets.js");
      setSecretPatterns({ secret_keys: patterns });
      return Object.fromEntries(keys.map((key) => [key, isDeclaredSecret(encodeKey(key))]));
    }"""
    assert admin.page.evaluate(script, [DECLARED_PATTERNS, list(DECLARED)]) == DECLARED


def test_only_a_schema_makes_a_boolean_secret(admin: Tab, api: Api) -> None:
    """The cases are the CLI's. A comparison also checks the key's name in the other prefix."""
    api.put({"login/a/allow_password": b"false", "login/b/allow_password": b"true"})
    admin.open("keys/login/b/")
    admin.expect_text("true", "table.keys")
    admin.open("applications/login/a/?do=compare&with=login/b/")
    admin.expect_text("1 difference")
    expect(admin.page.locator(".concealed")).to_have_count(0)
    script = """async (cases) => {
      const load = (path) => import(new URL(`static/${path}`, document.baseURI));
      (await load("values/declared-secrets.js")).setSecretPatterns({ secret_keys: [["marked"]] });
      const { isSecret } = await load("history/parts.js");
      const content = (text) => (text ? { value: new TextEncoder().encode(text) } : null);
      return cases.map(([path, old, next]) =>
        isSecret({ path, before: content(old), after: content(next) }));
    }"""
    assert admin.page.evaluate(script, BOOLEANS) == [is_secret for *_, is_secret in BOOLEANS]


def test_previews_and_comparisons_mask_secrets(admin: Tab, api: Api) -> None:
    """A secret stays masked when its preview is truncated or only its source prefix is secret."""
    api.put({"mail/prod/url": b"smtp://app:" + b"hunter2" * 30 + b"@mail"})
    api.put({"mail/secrets/salt": b"hunter3"})
    admin.open("keys/mail/prod/")
    expect(admin.page.locator(".concealed")).to_have_count(1)
    admin.open("applications/mail/prod/?do=compare&with=mail/secrets/")
    admin.expect_text("2 differences")
    assert "hunter" not in admin.page.content()


def test_a_list_item_is_masked_by_the_name_that_it_had_at_the_time(admin: Tab, api: Api) -> None:
    """The two items trade places, so each position has held both a secret and a harmless value."""
    keys = [f"pod/env/{position}/{field}" for position in "01" for field in ("name", "value")]
    api.put(dict(zip(keys, [b"DB_PASSWORD", b"hunter1", b"LOG_LEVEL", b"shown1"], strict=True)))
    api.put({keys[1]: b"hunter2", keys[3]: b"shown2"})
    edit = api.entry(keys[1])["ModifyIndex"]
    swapped = zip(keys, [b"LOG_LEVEL", b"shown3", b"DB_PASSWORD", b"hunter3"], strict=True)
    rollout = api.call(
        "POST",
        "rollouts",
        {
            "Prefix": "pod/",
            "Keys": [{"Key": key, "New": b64encode(value).decode()} for key, value in swapped],
        },
    )
    for page, text in {
        f"changes/{edit}": "shown2",
        "changes?prefix=pod/": "shown1 → shown2",
        f"changes/{rollout['Index']}?do=revert": "DB_PASSWORD",
        f"rollouts/{rollout['ID']}": "DB_PASSWORD",
        "keys/pod/env/0/": "shown3",
        "keys/pod/env/1/": "DB_PASSWORD",
        "keys/pod/env/0/value": "shown3",
        "keys/pod/env/1/value": "Show value",
        "keys/pod/env/1/value?do=edit": "Replace value",
        "search?q=shown": "Found 1 key.",
        "search?q=unter3": "Found 0 keys.",
        "applications/pod/": "env/1/value",
    }.items():
        admin.open(page)
        admin.expect_text(text)
        assert "hunter" not in admin.page.content(), page
    typed = admin.page.locator("input, textarea").evaluate_all("all => all.map(it => it.value)")
    assert ("shown3" in typed, "hunter3" in typed) == (True, False)


def test_changes_that_break_a_list_get_a_warning(admin: Tab, api: Api) -> None:
    """Drafts and deletions warn. A revert is rejected."""
    warning = "lists/hosts will no longer be a list"
    api.put({"lists/hosts/0": b"a"})
    api.by("jonas", "the second host").put({"lists/hosts/1": b"b"})
    api.put({"lists/hosts/2": b"c"})
    admin.open("keys/lists/hosts/2?do=delete")
    admin.expect_text("Delete this key?")
    assert warning not in admin.page.content()
    admin.open("keys/lists/hosts/1?do=delete")
    admin.expect_text(warning)

    admin.open("applications/lists/")
    admin.press("Delete hosts/0")
    admin.press("Review draft")
    admin.expect_text(warning)

    admin.open("changes")
    revert(admin, "the second host")
    admin.expect_text("would leave a gap in the list")
    expect(admin.page.get_by_role("button", name="Revert 1 key")).to_have_count(0)


def test_a_gap_in_a_list_from_a_properties_file_gets_a_warning(admin: Tab, api: Api) -> None:
    """Spring also uses brackets for maps, as in ``pages[404]``."""
    names = "hosts[0]", "hosts[1]", "db.pools[0].ids[0]", "db.pools[0].ids[1]", "pages[404]"
    api.put({f"spring/{name}": b"a" for name in (*names, "pages[500]")})
    for name, broken in zip(names, ("hosts", "", "db.pools[0].ids", "", ""), strict=True):
        admin.open(f"keys/spring/{quote(name)}?do=delete")
        admin.expect_text("Delete this key?")
        if broken:
            admin.expect_text(f"spring/{broken} will no longer be a list")
        else:
            assert "no longer be a list" not in admin.page.content()


def test_a_revert_never_edits_the_item_that_has_moved_into_a_position(admin: Tab, api: Api) -> None:
    """Once the item is back in place, an edit to its other fields only needs a confirmation."""
    api.put({"team/users/0/user": b"eve", "team/users/0/admin": b"false"})
    api.by("jonas", "promote eve").put({"team/users/0/admin": b"true"})
    api.put(
        {"team/users/0/user": b"ada", "team/users/1/user": b"eve", "team/users/1/admin": b"true"}
    )
    admin.open("changes")
    revert(admin, "promote eve")
    admin.expect_text("could affect the wrong list item")
    expect(admin.page.get_by_role("button", name="Revert 1 key")).to_have_count(0)

    api.call("DELETE", "kv/team/users/1/?recurse")
    api.put({"team/users/0/user": b"eve", "team/users/0/desk": b"7"})
    admin.page.reload()
    admin.expect_text("edited or replaced later")
    admin.press("Revert 1 key anyway")
    admin.expect_text("you can undo it")
    assert values(api, "team/users/0/admin") == [b"false"]


def test_deleting_from_a_numbered_map_gets_no_list_warning(admin: Tab, api: Api) -> None:
    for key, value in to_keys({"maps": {"shards": {"0": "a", "1": "b"}, "pages": {"404": "a"}}}):
        api.call("PUT", f"kv/{key}?flags={get_flags(value)}", "x")
    for key in ("maps/shards/0", "maps/pages/404"):
        admin.open(f"keys/{key}?do=delete")
        admin.expect_text("Delete this key?")
        assert "no longer be a list" not in admin.page.content()


def test_a_change_that_is_already_reverted_needs_nothing(admin: Tab, api: Api) -> None:
    api.put({"twice/pool": b"1"})
    index = api.entry("twice/pool")["ModifyIndex"]
    api.call("POST", "revert", {"Index": index})
    admin.open(f"changes/{index}?do=revert")
    admin.expect_text("Nothing to revert")
