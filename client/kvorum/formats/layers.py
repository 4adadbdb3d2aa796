"""Layered prefixes, as read by live settings, ``Client.load()``, and ``kvorum kv export``."""

from collections.abc import Collection, Iterable, Iterator, Sequence

from kvorum.errors import KvorumError
from kvorum.formats.indexes import (
    folder_indexes,
    indexed_lists,
    indexes,
    is_whole,
    positions_by_list,
)
from kvorum.formats.values import Keys, find_lists, is_placeholder, unescape, with_ancestors
from kvorum.paths import as_folder

PREFIXES_MAX = 16


class EmptyLayer(KvorumError, ValueError):
    """A required prefix has no keys, which usually means that it's misspelled."""

    def __init__(self, prefix: str) -> None:
        super().__init__(f"{prefix!r} has no keys; if that's expected, add it to allow_empty")
        self.prefix = prefix


class PartialList(KvorumError, ValueError):
    """A prefix has part of an earlier prefix's list, and the two don't merge into a list."""

    def __init__(self, key: str, prefix: str) -> None:
        self.key = key
        self.rule = (
            f"is missing, because {prefix!r} has only part of a list that an earlier prefix"
            " defines; put the whole list there, or delete its items. If the numbers are IDs, apply"
            " them to each prefix as a YAML map"
        )
        super().__init__(f"{key!r} {self.rule}")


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

    def check_lists(self, layers: Sequence[Keys], *, allow_gaps: bool) -> None:
        """Raise :class:`PartialList` if merging :meth:`split`'s layers would break a list.

        :param allow_gaps: accept a gap if no item is lost, for a reader that may expect numeric
            IDs. A settings model knows whether it does.
        """
        if len(layers) == 1:
            return
        lists: dict[tuple[str, str], set[int]] = {}
        culprits: dict[tuple[str, str], str] = {}
        for prefix, layer in zip(self.names, layers, strict=True):
            found = _numbered_paths(layer)
            replaced = {path for (path, _), items in found.items() if is_whole(items)}
            replaced.update(layer)
            lists = {
                name: items
                for name, items in lists.items()
                if replaced.isdisjoint(
                    [*with_ancestors([name[0]]), *(path for path, _ in indexes(name[0]))]
                )
            }
            culprits = {name: culprits[name] for name in culprits if name in lists}
            for name, items in found.items():
                old = lists.get(name, set())
                lists[name] = new = items if 0 in items else old | items
                if is_whole(new):
                    culprits.pop(name, None)
                elif is_whole(old) and not (allow_gaps and old <= new):
                    culprits[name] = prefix
        if culprits:
            path, spelling = name = min(culprits)
            missing = min(set(range(len(lists[name]))) - lists[name])
            raise PartialList(path + spelling.format(missing), culprits[name])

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


def _numbered_paths(keys: Keys) -> dict[tuple[str, str], set[int]]:
    """Return the positions of keys such as ``x/0`` and ``x[0]``, by path and index format."""
    folders = positions_by_list(keys, folder_indexes)
    lists = find_lists(keys) if folders else set()
    maps = {path for path, items in folders.items() if 0 in items} - lists
    found = {(path, "/{}"): items for path, items in folders.items() if path not in maps}
    return found | {(path, "[{}]"): items for path, items in positions_by_list(keys).items()}


def _without_replaced_properties(earlier: Keys, layer: Keys) -> Keys:
    """Drop the ``.properties`` lists that a layer redefines, as items or as a single value."""
    lists = indexed_lists(layer)
    replaced = indexed_lists(earlier) & (lists | layer.keys())
    if not (lists or replaced):
        return earlier
    return {
        key: value
        for key, value in earlier.items()
        if key not in lists and replaced.isdisjoint(path for path, _ in indexes(key))
    }


def merge(layers: Iterable[Keys]) -> dict[str, bytes]:
    """Merge layers of keys, with later layers taking precedence.

    A key replaces the same key and everything under it in earlier layers, and a list (``x/0``,
    ``x/1``, or ``x[0]``, ``x[1]``) replaces the entire earlier list. An empty, ``null``, ``[]``, or
    ``{}`` value is dropped if a later layer has keys under it.
    """
    merged: dict[str, bytes] = {}
    for layer in layers:
        replaced = find_lists(layer) | layer.keys() if merged else set()
        merged = {
            key: value
            for key, value in (
                _without_replaced_properties(merged, layer) if merged else {}
            ).items()
            if replaced.isdisjoint(with_ancestors([key]))
        }
        for key in with_ancestors(layer) if merged else ():
            if key in merged and bytes(merged[key]) in {b"", b"null", b"{}", b"[]"}:
                del merged[key]
        merged.update({key: layer[key] for key in sorted(layer, key=unescape)})
    return merged
