"""Browser tests that the editor's schema validation matches the API's."""

import pytest
from playwright.sync_api import expect

from tests.support.schema_cases import CASES, SCHEMAS
from tests.support.ui.shop import Api
from tests.support.ui.tab import SCRIPT, Tab

pytestmark = pytest.mark.processes


def test_editor_accepts_the_same_values_as_the_api(tab: Tab, api: Api) -> None:
    """It covers each case that can be typed. Only an accepted value reaches the review."""
    for prefix, schema in SCHEMAS.items():
        api.call("PUT", f"schema/{prefix}", schema)
    tab.open("keys/?do=new")
    for case in (case for case in CASES if case.value.isascii()):
        tab.type("Key name", case.prefix + case.key)
        tab.type("Value", case.value.decode())
        tab.press("Review change")
        if case.refusal:
            tab.expect_text("Schema validation failed")
            expect(tab.page.locator(".violation")).to_have_text([case.refusal])
        else:
            tab.press("Keep editing")
            expect(tab.page.locator(".violation")).to_have_count(0)


def test_editor_shows_rules_refusals_and_warnings(tab: Tab, api: Api) -> None:
    """The rule is shown while typing. A schema that changes after the review is still enforced."""

    def bind(maximum: int, mode: str) -> None:
        rule = {"type": "integer", "minimum": 1, "maximum": maximum, "description": SCRIPT}
        api.call("PUT", f"schema/pool/?mode={mode}", {"properties": {"size": rule}})

    api.put({"pool/size": b"99"})
    api.put({"pool/size": b"20"})
    bind(32, "enforce")
    tab.open(f"changes/{api.revision('pool/')}?do=revert")
    tab.expect_text("pool/size must be at most 32", ".notice")
    tab.open("keys/pool/")
    tab.expect_text("The schema for pool/ rejects")

    tab.open("keys/pool/size?do=edit")
    tab.expect_text(f"{SCRIPT}The value must be an integer from 1 to 32", "#rule")
    tab.type("Value", "33")
    tab.expect_text("pool/size must be at most 32", "#rule")
    tab.audit()
    tab.type("Value", "30")
    tab.press("Review change")
    tab.expect_text("Save pool/size")
    expect(tab.page.locator(".release")).not_to_contain_text("Rollout")
    expect(tab.button("Start rollout")).to_have_count(0)
    bind(25, "enforce")
    tab.press("Save pool/size")
    tab.expect_text("pool/size must be at most 25", "#rule")
    expect(tab.page.locator("textarea[aria-invalid]")).to_be_focused()

    bind(25, "warn")
    tab.press("Review change")
    tab.press("Save pool/size")
    tab.expect_text("Saved")
    tab.expect_text("pool/size must be at most 25")
    assert api.entry("pool/size")["Value"] == b"30"
    tab.follow("Changes")
    tab.expect_text("pool/: replaced the schema, in warn mode")
