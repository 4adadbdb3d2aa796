"""Layered prefixes, as read by live settings, ``Client.load()``, and ``kvorum kv export``."""

from collections.abc import Collection, Iterable, Iterator, Sequence

from kvorum.errors import KvorumError
from kvorum.formats.values import Keys, find_lists, is_placeholder, unescape, with_ancestors
from kvorum.paths import as_folder

PREFIXES_MAX = 16


class EmptyLayer(KvorumError, ValueError):
    """A required prefix has no keys, which usually means that it's misspelled."""

    def __init__(self, prefix: str) -> None:
        super().__init__(f"{prefix!r} has no keys; if that's expected, add it to allow_empty")
        self.prefix = prefix


class Layers:
    """An ordered list of prefixes, where later ones override earlier ones.

    A trailing slash is implied, so ``shop`` means ``shop/``.

    :param allow_empty: the prefixes that may have no keys, or True for all of them.
    :raises ValueError: if there are no prefixes or more than 16, or ``allow_empty`` includes an
        unknown one.
    """

    def __init__(
        self, prefixes: str | Sequence[str], allow_empty: bool | Collection[str] = False
    ) -> None:
        self.names = _normalize_prefixes(prefixes)
        if not 1 <= len(self.names) <= PREFIXES_MAX:
            raise ValueError(f"got {len(self.names)} prefixes; expected 1 to {PREFIXES_MAX}")
        if isinstance(allow_empty, bool):
            allow_empty = self.names if allow_empty else []
        self._optional = _normalize_prefixes(allow_empty)
        if unknown_prefixes := [prefix for prefix in self._optional if prefix not in self.names]:
            raise ValueError(
                f"allow_empty names {unknown_prefixes[0]!r}, which is not one of the prefixes"
            )

    def __str__(self) -> str:
        return ", ".join(self.names)

    def split(self, keys: Keys) -> list[Keys]:
        """Return each prefix's keys by relative name, as input for :func:`merge`."""
        layers: dict[str, dict[str, bytes]] = {name: {} for name in self.names}
        for prefix, name, value in self._locate(keys):
            if not is_placeholder(name, value):
                layers[prefix][name] = value
        return list(layers.values())

    def empty(self, keys: Keys) -> frozenset[str]:
        """Return the prefixes that have no keys, other than those that ``allow_empty`` names."""
        return frozenset(
            prefix
            for prefix in self.names
            if prefix not in self._optional
            and not any(
                found == prefix and not is_placeholder(name, value)
                for key in keys
                if key.startswith(prefix)
                for found, name, value in self._locate({key: keys[key]})
            )
        )

    def placeholders(self, keys: Keys) -> list[str]:
        """Return the folder placeholder keys, which :meth:`split` omits."""
        return [name for _, name, value in self._locate(keys) if is_placeholder(name, value)]

    def _locate(self, keys: Keys) -> Iterator[tuple[str, str, bytes]]:
        """Yield ``(longest matching prefix, relative key, value)`` for each key."""
        longest_first = sorted(self.names, key=len, reverse=True)
        for key, value in keys.items():
            if (prefix := next(filter(key.startswith, longest_first), None)) is not None:
                yield prefix, key.removeprefix(prefix), value


def _normalize_prefixes(prefixes: str | Collection[str]) -> list[str]:
    folders = list(map(as_folder, [prefixes] if isinstance(prefixes, str) else prefixes))
    # Remove duplicates, keeping the last occurrence because it has the highest precedence.
    return list(dict.fromkeys(folders[::-1]))[::-1]


def merge(layers: Iterable[Keys]) -> dict[str, bytes]:
    """Merge layers of keys, with later layers taking precedence.

    A key replaces the same key and everything under it in earlier layers, and a list (``x/0``,
    ``x/1``, and so on) replaces the entire earlier list. An empty, ``null``, ``[]``, or ``{}``
    value is dropped if a later layer has keys under it.
    """
    merged: dict[str, bytes] = {}
    for layer in layers:
        replaced = find_lists(layer) | layer.keys() if merged else set()
        merged = {
            key: value
            for key, value in merged.items()
            if replaced.isdisjoint(with_ancestors([key]))
        }
        for key in with_ancestors(layer) if merged else ():
            if key in merged and bytes(merged[key]) in {b"", b"null", b"{}", b"[]"}:
                del merged[key]
        merged.update({key: layer[key] for key in sorted(layer, key=unescape)})
    return merged
