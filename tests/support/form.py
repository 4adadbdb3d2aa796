"""The two forms of the long tests. The variable ``TEST_FORM`` is ``full`` (default) or ``short``.

CI runs the short form. It tries fewer cases, and its stages leave out the tests with the marker
``full_form`` (docs/development/testing.md).
"""

import os
from typing import TypeVar

Size = TypeVar("Size")

FORM = os.environ.get("TEST_FORM") or "full"
if FORM not in {"full", "short"}:
    raise SystemExit(f"TEST_FORM is {FORM!r}; it must be 'full' or 'short'")
IS_FULL = FORM == "full"


def by_form(*, full: Size, short: Size) -> Size:
    """Return the value for the chosen form, such as a number of seeds or a list of cases."""
    return full if IS_FULL else short
