"""String helpers."""

import pytest

from kvorum.text import common_prefix


@pytest.mark.parametrize(
    ("strings", "expected"),
    [
        ([], ""),
        (["a/b"], "a/b"),
        (["a/b", ""], ""),
        (["a/bc", "a/b"], "a/b"),
        (["a/port", "a/pin", "a/pool"], "a/p"),
    ],
)
def test_common_prefix(strings: list[str], expected: str) -> None:
    assert common_prefix(strings) == expected
