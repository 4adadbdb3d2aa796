"""Tests for signing in through a real provider, configured per ``docs/operations/sso.md``."""

import json
import re
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import requests
from playwright.sync_api import Route, expect

from kvorum import Client, PermissionDenied
from tests.support.cluster import REQUEST_SECONDS, free_ports, running
from tests.support.polling import wait_until
from tests.support.programs import Run, started
from tests.support.s3_server import BUCKET, needs_s3_server, s3_server
from tests.support.terminal import COMMAND, FILE, TOP, Terminal
from tests.support.ui.shop import MANAGEMENT, WITH_ACL, Api
from tests.support.ui.tab import Tab
from tests.support.vault_provider import VaultProvider, vault_provider

pytestmark = pytest.mark.processes

SETTINGS = WITH_ACL
ADA = "ada@example.com (staff)"
BUTTON = "Sign in with Example SSO"


@contextmanager
def following_the_guide(api: Api, home: Path) -> Iterator[VaultProvider]:
    """Start Vault, and run the commands of the guide."""
    with vault_provider() as provider:
        page = (TOP / "docs/operations/sso.md").read_text()
        page = page.replace("https://kvorum.example.com", api.url)
        page = page.replace("https://sso.example.com", provider.issuer)
        client_id, secret = provider.register(*re.findall(r'"(http[^"]*/callback)"', page))
        page = page.replace("CLIENT_ID", client_id).replace("CLIENT_SECRET", secret)
        terminal = Terminal(home)
        terminal.type(f"export KVORUM_HTTP_ADDR={api.url} KVORUM_HTTP_TOKEN={MANAGEMENT}; cd")
        for name, text in FILE.findall(page):
            (home / name).write_text(text)
        for command, _ in COMMAND.findall(page):
            assert secret not in terminal.type(command)
        # The sign-ins below prove that an update keeps the hidden secret.
        assert "Example SSO" in terminal.type("kvorum acl auth-method update staff --ttl 2h")
        yield provider


@pytest.fixture(scope="module")
def vault(api: Api, tmp_path_factory: pytest.TempPathFactory) -> Iterator[VaultProvider]:
    """The provider of the shared node."""
    with following_the_guide(api, tmp_path_factory.mktemp("operator")) as provider:
        yield provider


@pytest.fixture
def tab(tab: Tab, vault: VaultProvider) -> Tab:
    """A tab that can sign in."""
    add_page_of_vault(tab, vault)
    return tab


def add_page_of_vault(tab: Tab, vault: VaultProvider) -> None:
    """Stub the provider's password page."""

    def show(route: Route) -> None:
        link = f'<a href="{vault.sign_in(route.request.url)}">Continue as Ada</a>'
        # Large providers send this header, which cuts the tab off from its opener.
        headers = {"Content-Type": "text/html", "Cross-Origin-Opener-Policy": "same-origin"}
        route.fulfill(body=link, headers=headers)

    tab.page.context.route(f"{vault.url}/ui/**", show)


def sign_in(tab: Tab) -> None:
    """Press the provider's button, and confirm in the new tab."""
    with tab.page.context.expect_page() as opened:
        tab.press(BUTTON)
    with opened.value.expect_event("close"):
        opened.value.get_by_role("link").evaluate("link => link.click()")


def secret_of(tab: Tab) -> str:
    """The secret that a tab uses."""
    return tab.page.evaluate("sessionStorage.getItem('kvorum token for /ui/')")


def revoke(tab: Tab) -> None:
    """Revoke the tab's login on the server to simulate expiry."""
    with Client(tab.url, secret_of(tab)) as client:
        client.call("POST", "/v1/acl/logout")


def test_change_has_a_verified_name_and_signing_out_revokes(tab: Tab, api: Api) -> None:
    """The edit survives signing in again. A client that only claims the name isn't shown as
    verified.
    """
    api.by(ADA, "an imitation").put({"shop/greeting": b"old"})
    tab.open("keys/shop/greeting?do=edit")
    tab.audit()
    sign_in(tab)
    tab.type("Value", "new")
    for step in ("Review change", "Save shop/greeting"):
        tab.button(step).wait_for()
        revoke(tab)
        tab.press(step)
        sign_in(tab)
        tab.expect_text("You are signed in")
        tab.press(step)
    tab.expect_text("Saved")

    tab.open("changes?prefix=shop/greeting&author=ada")
    expect(tab.page.locator(".changes .verified")).to_have_text([ADA])
    expect(tab.page.locator(".changes q")).to_have_text([ADA])
    tab.audit()
    secret = secret_of(tab)
    tab.press("Sign out")
    tab.expect_text(BUTTON)
    with Client(api.url, secret) as client, pytest.raises(PermissionDenied):
        client.get("shop/greeting")
    assert not [url for url in tab.requested if secret in url]


def test_draft_with_a_secret_survives_the_end_of_a_sign_in(tab: Tab, api: Api) -> None:
    """Such an edit is only in the page's memory, so a redirect would lose it."""
    api.put({"shop/web/database": b"none"})
    tab.open("applications/shop/web/")
    sign_in(tab)
    tab.type("database", "postgres://shop:hush@db")
    tab.page.locator("h1").click()
    revoke(tab)
    tab.expect_text("Your login has expired")
    sign_in(tab)
    tab.press("Review draft")
    tab.page.get_by_role("button", name=re.compile("^Save")).press("Enter")
    tab.expect_text("Saved")
    assert api.entry("shop/web/database")["Value"] == b"postgres://shop:hush@db"


def test_only_the_result_with_the_own_state_counts(tab: Tab) -> None:
    """A callback with the wrong ``state`` is ignored, and the provider's error is shown."""
    tab.open("")
    with tab.page.context.expect_page() as opened:
        tab.press(BUTTON)
    redirect = opened.value.get_by_role("link").get_attribute("href")
    with tab.page.context.expect_page() as foreign:
        opened.value.evaluate("url => void open(url)", redirect.replace("state=", "state=x"))
    if not foreign.value.is_closed():
        foreign.value.wait_for_event("close")
    opened.value.evaluate("url => location = url", redirect.replace("code=", "error=denied&x="))
    tab.expect_text("The identity provider returned an error: denied")
    assert not [url for url in tab.requested if "callback" in url.partition("?")[0]]


@contextmanager
def waiting_login(api: Api, home: Path) -> Iterator[tuple[Run, str]]:
    """Start ``kvorum login``. Yield it, and the address that it has printed."""
    at_home = ["env", "-u", "XDG_STATE_HOME", f"HOME={home}"]
    port = f"--port={free_ports(1)[0]}"
    with started(api.url, "login", "--no-browser", port, before=at_home) as run:
        yield run, next(line for line in run.process.stderr if b"://" in line).decode().strip()


def test_command_line_signs_in_changes_and_signs_out(tab: Tab, api: Api, tmp_path: Path) -> None:
    """The browser delivers the code. The secret is stored privately and revoked on logout."""
    with waiting_login(api, tmp_path) as (run, auth_url):
        page = tab.page.context.new_page()
        page.goto(auth_url)
        page.get_by_role("link").click()
        assert run.process.wait() == 0  # its standard input is still open
        run.wait_for_error(f"signed in as {ADA} until")
    (saved,) = (tmp_path / ".local/state/kvorum/logins").iterdir()
    assert saved.stat().st_mode & 0o777 == 0o600
    secret = saved.read_text()
    terminal = Terminal(tmp_path)
    terminal.type(f"export KVORUM_HTTP_ADDR={api.url}")
    log = terminal.type("kvorum kv put shop/size 10; kvorum log shop/size; kvorum logout")
    assert f'By:     verified {ADA}, claimed "' in log
    assert not saved.exists()
    saved.write_text(secret)
    assert "your login has expired" in terminal.type("! kvorum kv get shop/size")


def test_command_line_takes_a_pasted_address(
    vault: VaultProvider, api: Api, tmp_path: Path
) -> None:
    """This is the flow used over SSH. A wrong ``state`` is rejected, pasted or sent to the port."""
    with waiting_login(api, tmp_path) as (run, auth_url):
        redirect = vault.sign_in(auth_url)
        foreign = redirect.replace("state=", "state=x")
        assert requests.get(foreign, timeout=REQUEST_SECONDS).status_code == 400
        run.write(foreign)
        run.wait_for_error("doesn't match")
        run.write(redirect)
        assert run.end() == (0, ""), run.errors


@needs_s3_server
@pytest.mark.timeout(600)
@pytest.mark.skipif(not shutil.which("age"), reason="needs the program age")
def test_people_sign_in_again_after_a_restore_from_an_encrypted_backup(
    new_tab: Callable[..., Tab], tmp_path: Path
) -> None:
    """The auth method and verified names are restored after a disk loss, but login secrets
    aren't.
    """
    terminal = Terminal(tmp_path)
    key, place = tmp_path / "backup.key", f"s3://{BUCKET}/prod"
    terminal.type(f"age-keygen -o {key}")
    backups = {"TO": place, "EVERY": "2s", "KEY_FILE": str(key)}
    settings = WITH_ACL | {f"KVORUM_BACKUP_{name}": value for name, value in backups.items()}
    with s3_server(tmp_path / "s3") as aws, running(tmp_path, 1, settings | aws) as cluster:
        api = Api(node := cluster.nodes[0], MANAGEMENT)
        api.wait_for_token()
        with following_the_guide(api, tmp_path) as vault:
            add_page_of_vault(tab := new_tab(api.url), vault)
            tab.open("")
            sign_in(tab)
            tab.expect_text(ADA, "footer")
            Api(node, secret_of(tab)).put({"shop/greeting": b"hello"})
            wait_until(lambda: "-keys-1." in str(api.call("GET", "cluster/status")), "a backup")
            node.kill()
            node.wipe()
            cluster.start_all()
            api.wait_for_token()

            variables = aws | {"KVORUM_HTTP_ADDR": api.url, "KVORUM_HTTP_TOKEN": MANAGEMENT}
            terminal.type("export " + " ".join(map("=".join, variables.items())))
            listed = json.loads(terminal.type(f"kvorum snapshot list {place} -o json 2>/dev/null"))
            (file,) = (backup["file"] for backup in listed if backup["keys"] == 1)
            terminal.type(f"kvorum snapshot restore {file} --key-file {key} --yes")
            tab.open("changes?prefix=shop/greeting")
            tab.expect_text("Your login has expired")
            sign_in(tab)
            tab.expect_text(ADA, ".changes .verified")
