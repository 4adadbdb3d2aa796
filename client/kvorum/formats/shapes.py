"""Checks that an edit keeps a document's shape.

Each list item is a separate key, so an edit that's valid for every key can still turn a list into a
map, or leave keys that don't load at all. The web UI has the same warning in ``values/lists.js``.
"""

from collections.abc import Iterator, Mapping
from enum import Enum, auto

from kvorum.formats.indexes import as_path, by_path
from kvorum.formats.values import (
    POSITION,
    Folder,
    Keys,
    decode_value,
    find_lists,
    with_ancestors,
    without_placeholders,
)

Writes = Mapping[str, bytes | None]
"""The new value of each key, with its type tag, or None to delete it."""


class Shape(Enum):
    """What the keys at a path represent."""

    MISSING = auto()
    VALUE = auto()
    LIST = auto()
    MAP = auto()
    GAPS = auto()
    """Numbered keys with gaps. This is a broken list, or a map such as HTTP status codes."""
    MIXED = auto()
    """Both numbered and named keys, which can also be either."""
    CONFLICT = auto()
    """Both a value and keys under it."""


_PROBLEMS = {
    Shape.GAPS: "would leave a gap in the list {}",
    Shape.MIXED: "would mix list items with named keys in {}",
    Shape.CONFLICT: "would give {} both a value and keys under it",
    Shape.MAP: "would turn the list {} into a map",
}
NUMBERED_MAPS = frozenset((Shape.GAPS, Shape.MIXED))
_BROKEN = NUMBERED_MAPS | {Shape.CONFLICT}


def broken_lists(stored: Keys, writes: Writes, prefix: str = "") -> Iterator[str]:
    """Yield a description of each list under a prefix that the writes would break."""
    prefix, stored, writes = as_path(prefix), by_path(stored), by_path(writes)
    old, new = folders_at(stored, writes), folders_at(updated(stored, writes), writes)
    for path in written_paths(prefix, writes):
        own = old[path].own
        is_array = own is not None and isinstance(decode_value(own), list)
        was_list = shape_of(old[path]) is (Shape.VALUE if is_array else Shape.LIST)
        if was_list and shape_of(new[path]) in _BROKEN:
            advice = (
                "it can't have both a value and items"
                if shape_of(new[path]) is Shape.CONFLICT
                else "number its items from 0 without gaps or named keys"
            )
            yield f"{path} will no longer be a list; {advice}"


def find_shape_problem(
    prefix: str, source: Keys, stored: Keys, writes: Writes, *, replaced: Keys
) -> str | None:
    """Describe how a copied change would leave a shape that neither prefix has, if it would.

    Example: appending ``c`` to ``[a, b]`` would leave a gap in ``[a]``.

    :param prefix: the destination. All of the other arguments use the destination's key names.
    :param source: the source's keys.
    :param stored: the destination's keys.
    :param replaced: the keys that the change overwrote or deleted. Their values don't matter.
    """
    prefix, writes = as_path(prefix), by_path(writes)
    source, stored, replaced = by_path(source), by_path(stored), by_path(replaced)
    result = updated(stored, writes)
    sources, old, new = (folders_at(keys, writes) for keys in (source, stored, result))
    kept = folders_at({key: stored[key] for key in stored.keys() - writes.keys()}, writes)
    source_lists, replaced_lists = find_lists(source), find_lists(replaced)
    for path in written_paths(prefix, writes):
        shape, old_shape, source_shape = (shape_of(side[path]) for side in (new, old, sources))
        if old_shape is not Shape.LIST or shape not in {Shape.MAP, *NUMBERED_MAPS}:
            is_valid = _has_precedent(shape, {old_shape, source_shape})
        elif path in source_lists and source_shape is not Shape.LIST:
            # Numeric IDs: if the source has t/0 and t/7, a lone t/0 only looks like a list.
            is_valid = shape is source_shape
        elif path not in replaced_lists:
            # Accidental conversion: adding b to {a: 1} would turn [x] into {0: x, b: 2}.
            is_valid = False
        elif shape is Shape.MAP and not kept[path].keys:
            # Conversion to a map: the change replaces [x] with {name: x}.
            is_valid = True
        else:
            # Conversion to a numbered map: replacing [x] with {404: x} mustn't keep y from [x, y].
            allowed = sources[path].children()
            is_valid = path not in source_lists and kept[path].children().keys() <= allowed.keys()
        if not is_valid:
            return _PROBLEMS[shape].format(repr(path))
    return None


def _has_precedent(shape: Shape, existing: set[Shape]) -> bool:
    """Return whether a shape is valid, or is intentional judging by the two prefixes' shapes.

    Example: ``{404: a, 500: b}`` isn't a broken list if either prefix already has ``{404: a}``.
    """
    if shape in NUMBERED_MAPS:
        # If neither prefix has the folder anymore, nothing suggests that it's a list.
        return bool(existing & NUMBERED_MAPS) or existing == {Shape.MISSING}
    return shape is not Shape.CONFLICT or shape in existing


def written_paths(prefix: str, writes: Writes) -> list[str]:
    """Return the written keys and their ancestors under a prefix, outermost first."""
    # A number in the prefix itself, as in "shards/0/", isn't a list index.
    return sorted({path for path in with_ancestors(writes) if path.startswith(prefix)})


def updated(stored: Keys, writes: Writes) -> Keys:
    """Return the keys as they would be after the writes."""
    return {key: value for key, value in {**stored, **writes}.items() if value is not None}


def folders_at(keys: Keys, writes: Writes) -> dict[str, Folder]:
    """Return what ``keys`` has at each written key and at its ancestors."""
    folders = {path: Folder(keys.get(path), {}) for path in with_ancestors(writes)}
    for key, value in without_placeholders(keys).items():
        for path in with_ancestors([key]):
            if path != key and path in folders:
                folders[path].keys[key[len(path) + 1 :]] = value
    return folders


def shape_of(folder: Folder) -> Shape:
    """Return what a folder's keys represent."""
    if not folder.keys:
        return Shape.MISSING if folder.own is None else Shape.VALUE
    if folder.own is not None:
        return Shape.CONFLICT
    if folder.is_list(has_gaps=True):
        return Shape.LIST if folder.is_list() else Shape.GAPS
    has_numbers = any(map(POSITION.fullmatch, folder.children()))
    return Shape.MIXED if has_numbers and not folder.is_tagged_as_map() else Shape.MAP
