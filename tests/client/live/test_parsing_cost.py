"""The shortcuts that keep large settings cheap to load."""

import sys
from dataclasses import make_dataclass
from typing import Any

import pytest

from kvorum.live.models import fields
from kvorum.live.models.model import Model

Tenant = make_dataclass("Tenant", [("port", int)])


def count_calls(function: Any, *arguments: Any) -> int:
    """Count the Python and built-in functions that a call runs, as a steady measure of its cost."""
    calls = []
    sys.setprofile(lambda *_: calls.append(None))
    try:
        function(*arguments)
    finally:
        sys.setprofile(None)
    return len(calls)


def test_a_map_of_dataclasses_loads_in_linear_time_and_only_once() -> None:
    """Listing the unknown keys afterward doesn't parse the keys again."""
    model = Model(make_dataclass("App", [("tenants", dict[str, Tenant])]))
    small, large = ({f"tenants/t{n}/port": b"1" for n in range(count)} for count in (40, 400))
    assert count_calls(model.parse, small) * 11 > count_calls(model.parse, large)
    assert count_calls(model.unknown, large) < 10


@pytest.mark.parametrize("kind", ["string", "integer", "boolean"])
def test_the_shortcut_for_plain_values_never_changes_a_result(
    kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each value is read with and without it."""
    texts = ["", "0", "-0", "1", "-7", "010", "1.0", "9" * 19, " 1", "1\n", "on", "off", "false"]
    texts += ["True", "null", '"a"', "[1]", "a\n", "é"]

    def read_all() -> list[str]:
        reader = fields.Reader({"type": "object", "properties": {"v": {"type": kind}}})
        return [repr(reader.read_keys({"v": text.encode()})) for text in texts]

    with_shortcut = read_all()
    monkeypatch.setattr(fields.Reader, "_read_plain", lambda *_: None)
    assert with_shortcut == read_all()
