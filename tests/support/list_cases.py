"""Cases on which everything that recognizes a list must agree. Each one's folder is ``h``."""

from kvorum.formats.values import to_keys


def _keys(names: str) -> dict[str, bytes]:
    return dict.fromkeys(names.split(), b"x")


_MAP = dict(to_keys({"h": {"0": "x", "1": "x"}}))
_DEEP_MAP = dict(to_keys({"h": {"0": {"a": {"b": "x"}}, "1": "x"}}))

POSITIONS = {"0": True, "7": True, "999999999": True} | dict.fromkeys(
    ["00", "07", "-1", "1e1", "1000000000", "٣", "²", "a"], False
)
"""Whether each name can be a list item's."""

FOLDERS = [
    (_keys("h/0"), True),
    (_keys("h/0/a h/0/b h/1/a"), True),
    (_keys(" ".join(f"h/{position}" for position in range(11))), True),
    (_keys("h/1"), False),
    (_keys("h/0 h/2"), False),
    (_keys("h/0 h/01"), False),
    (_keys("h/0 h/a"), False),
    (_MAP, False),
    (_DEEP_MAP, False),
]
"""Stored keys, and whether they're a list."""

EDITS: list[tuple[dict[str, bytes], dict[str, bytes | None], bool]] = [
    (_keys("h/0 h/1"), {"h/1": None}, False),
    (_keys("h/0 h/1"), {"h/0": None}, True),
    (_keys("h/0 h/1"), {"h/0": None, "h/1": None}, False),
    (_keys("h/0/a h/0/b h/1/a"), {"h/0/a": None}, False),
    (_keys("h/0/a h/1/a"), {"h/0/a": None}, True),
    (_keys("h/0"), {"h/1": b"x"}, False),
    (_keys("h/0"), {"h/2": b"x"}, True),
    (_keys("h/0"), {"h/01": b"x"}, True),
    (_keys("h/0"), {"h/a": b"x"}, True),
    (_keys("h/0"), {"h/0": None, "h/a": b"x"}, False),
    (_keys("h/0"), {"h/0": None, "h": b"x"}, False),
    (_keys("h/0"), {"h": b"x"}, True),
    ({"h": b"[]"}, {"h/0": b"x"}, True),
    ({"h": b"[]"}, {"h": None, "h/0": b"x"}, False),
    ({"h": b"[not JSON"}, {"h/0": b"x"}, False),
    (_keys("h/0 h/7"), {"h/0": None}, False),
    (_MAP, {"h/0": None}, False),
    (_DEEP_MAP, {"h/5": b"x"}, False),
    (_keys("h[0] h[1]"), {"h[1]": None}, False),
    (_keys("h[0].a h[1].a"), {"h[0].a": None}, True),
    (_keys("h[0]"), {"h[2]": b"x"}, True),
    (_keys("h[0]"), {"h[0]": None, "h/0": b"x"}, False),
    (_keys("h[404]"), {"h[500]": b"x"}, False),
]
"""Stored keys, writes, and whether the writes break a list."""
