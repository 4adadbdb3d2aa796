"""A Chromium tab for UI tests that records JavaScript errors and cross-origin requests."""

import logging
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import (
    Browser,
    ConsoleMessage,
    Locator,
    Request,
    expect,
    sync_playwright,
)

from tests.support.polling import WAIT_TIMEOUT_SECONDS

LOG = logging.getLogger(__name__)
LOG.setLevel(logging.INFO)  # pytest shows the failed requests of a failed test
# Prefer the headless shell, which uses less than half as much CPU time.
CHROMIUM = (
    shutil.which("chromium-headless-shell")
    or shutil.which("chromium")
    or shutil.which("google-chrome")
)
# Chromium blocks port 10080 by default, but a test node may be assigned that port.
ARGUMENTS = ["--disable-gpu", "--no-proxy-server", "--explicitly-allowed-ports=10080"]
SCRIPT = "<img src=x onerror=alert(1)>"
"""Text that would run a script if a page treated it as markup."""
# axe needs a page that does not change, so it examines a copy.
FREEZE = """() => {
  const { body, activeElement } = document;
  document.body = body.cloneNode(true);
  window.thaw = () => { document.body = body; activeElement.focus(); };
}"""


@contextmanager
def chromium() -> Iterator[Browser]:
    """Start the system's Chromium in headless mode."""
    expect.set_options(timeout=WAIT_TIMEOUT_SECONDS * 1000)
    with sync_playwright() as driver, tempfile.TemporaryDirectory() as directory:
        environ = dict(os.environ)
        if shutil.which("gcc"):
            library = environ["LD_PRELOAD"] = f"{directory}/steady_network.so"
            source = Path(__file__).with_name("steady_network.c")
            subprocess.run(["gcc", "-shared", "-fPIC", "-o", library, source], check=True)
        with closing(
            driver.chromium.launch(executable_path=CHROMIUM, args=ARGUMENTS, env=environ)
        ) as browser:
            yield browser


class Tab:
    """A keyboard-driven browser tab with isolated storage.

    :param url: the node's base URL. A request to anywhere else is recorded as an error.
    :param options: passed to Playwright's ``new_context``.
    :ivar faults: the errors detected so far.
    :ivar requested: the URLs requested so far.
    """

    def __init__(self, browser: Browser, url: str, **options: Any) -> None:
        self.url = url
        self.faults: list[str] = []
        self.requested: list[str] = []
        self.page = browser.new_context(**options).new_page()
        self.page.set_default_timeout(WAIT_TIMEOUT_SECONDS * 1000)
        self.page.on("pageerror", lambda error: self.faults.append(error.stack or error.message))
        self.page.on("console", self._note_message)
        self.page.on("request", self._note_request)
        self.page.on(
            "requestfailed", lambda request: LOG.info("%s: %s", request.url, request.failure)
        )
        self.page.on("dialog", lambda dialog: dialog.accept())

    def _note_message(self, message: ConsoleMessage) -> None:
        # This catches Content-Security-Policy violations. Failed requests are ignored.
        if message.type == "error" and not message.text.startswith("Failed to load resource"):
            self.faults.append(message.text)

    def _note_request(self, request: Request) -> None:
        self.requested.append(request.url)
        if not request.url.startswith(f"{self.url}/"):
            self.faults.append(f"a request went to {request.url}")

    def open(self, address: str) -> None:
        """Open a path under ``/ui/``, and wait for it to load."""
        self.page.goto(f"{self.url}/ui/{address}")
        self.wait_loaded()

    def wait_loaded(self) -> None:
        """Wait until no part of the page is loading."""
        expect(self.page.locator("[aria-busy=true]")).to_have_count(0)

    def follow(self, name: str) -> None:
        """Follow the first link with this name."""
        self.page.get_by_role("link", name=name, exact=True).first.press("Enter")
        self.wait_loaded()

    def button(self, name: str) -> Locator:
        """The button with this name."""
        return self.page.get_by_role("button", name=name, exact=True)

    def press(self, name: str) -> None:
        """Press the button with this name."""
        self.button(name).press("Enter")

    def type(self, label: str, text: str) -> None:
        """Replace the text in the field whose label contains ``label``."""
        self.page.locator("main").get_by_role("textbox", name=label).fill(text)

    def expect_text(self, text: str, within: str = "main") -> None:
        """Wait until the element matching the selector ``within`` contains ``text``."""
        expect(self.page.locator(within)).to_contain_text(text)

    def sign_in(self, secret: str) -> None:
        """Submit a token on the sign-in page."""
        self.page.locator("[type=password]").fill(secret)
        self.press("Sign in")
        self.expect_text("Signed in", "footer")
        self.wait_loaded()

    def preset_token(self, secret: str) -> None:
        """Put a token in session storage before each page load, to skip the sign-in page."""
        self.page.add_init_script(f"sessionStorage.setItem('kvorum token for /ui/', '{secret}')")

    def audit(self) -> None:
        """Check the page for accessibility violations (with axe) and horizontal overflow."""
        self.wait_loaded()
        self.page.evaluate(FREEZE)
        violations = Axe().run(self.page).response["violations"]
        self.page.evaluate("thaw()")
        self.faults += [
            f"{self.page.url}: {violation['id']}: {node['html']}: {node['failureSummary']}"
            for violation in violations
            for node in violation["nodes"]
        ]
        if self.page.evaluate("document.documentElement.scrollWidth > innerWidth"):
            self.faults.append(f"{self.page.url} scrolls sideways")
