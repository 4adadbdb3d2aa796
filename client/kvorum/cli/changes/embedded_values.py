"""Finds the settings that a value was built from, such as the host in a database URL."""

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from kvorum.formats.secrets import looks_secret
from kvorum.formats.shapes import Writes
from kvorum.formats.values import Keys

_PART_MIN = 6
"""Shorter values, such as ``info`` and ``8080``, appear in other values by chance."""
_TOKEN = re.compile(rb"[^\W_]+|[\W_]")
"""Matching whole words keeps us from finding ``memory`` in ``inmemory``."""
_COMMON_VALUE = re.compile(rb"enabled|disabled|default|warning|critical|verbose|[0-9]{1,3}0{3,}")
"""Whole values that unrelated settings often share. Any other word or number may name a host, a
bucket, or an account."""


def find_embedded(settings: Keys, stored: Keys, writes: Writes) -> Iterator[tuple[str, str]]:
    """Yield each written key whose value gains one of the settings, and that setting's key.

    Case is ignored, as it is in host names.
    """
    tokens = {token for new in writes.values() for token in _TOKEN.findall((new or b"").lower())}
    names = {part.lower(): key for key, part in settings.items() if len(part) > 1}
    search = _Search(part for part in names if tokens.issuperset(_TOKEN.findall(part)))
    for key, new in writes.items():
        if new and (parts := search.find(new) - search.find(stored.get(key, b""))):
            is_secret = _is_secret(key, new)
            for part in parts:
                is_common = part == new.strip().lower() and _COMMON_VALUE.fullmatch(part)
                has_secret = is_secret or _is_secret(names[part], settings[names[part]])
                is_coincidence = is_common and not has_secret
                # Nobody can spot a part in a masked value, so even a short one counts there.
                is_hidden = is_secret and not new.isdigit() and part not in {b"true", b"false"}
                if is_hidden or (len(part) >= _PART_MIN and not is_coincidence):
                    yield key, names[part]


def _is_secret(key: str, value: bytes) -> bool:
    return looks_secret(key, value.decode(errors="replace"))


@dataclass(eq=False, slots=True)
class _Node:
    children: dict[bytes, "_Node"] = field(default_factory=dict)
    longest_suffix: "_Node | None" = None
    part: bytes = b""


class _Search:
    """An Aho-Corasick automaton, which finds any number of parts in one pass over a text."""

    def __init__(self, parts: Iterable[bytes]) -> None:
        self._root = _Node()
        for part in parts:
            node = self._root
            for token in _TOKEN.findall(part):
                node = node.children.setdefault(token, _Node())
            node.part = part
        queue = [self._root]
        for node in queue:
            for token, child in node.children.items():
                child.longest_suffix = self._advance(node.longest_suffix, token)
                queue.append(child)

    def find(self, text: bytes) -> set[bytes]:
        node = self._root
        reached = {node}
        for token in _TOKEN.findall(text.lower()):
            suffix = node = self._advance(node, token)
            while suffix not in reached:
                reached.add(suffix)
                suffix = suffix.longest_suffix or self._root
        return {match.part for match in reached if match.part}

    def _advance(self, node: _Node | None, token: bytes) -> _Node:
        while node and token not in node.children:
            node = node.longest_suffix
        return node.children[token] if node else self._root
