"""Keeps the folders and lists of a ``.env`` export when someone adds or removes variables.

A variable's name doesn't show which of its underscores were slashes, so the folders are inferred
from the keys that the export's comments name.
"""

from collections import defaultdict
from collections.abc import Iterable

from kvorum.formats import values
from kvorum.formats.shapes import Shape, folders_at, shape_of

_SEPARATORS = str.maketrans("/.-", "___")


def variable_name(key: str) -> str:
    """Return a key's name in a ``.env`` export."""
    return values.unescape(key).translate(_SEPARATORS)


def shapes(keys: values.Keys) -> dict[str, Shape]:
    """Return the shape of each key and folder."""
    return {path: shape_of(folder) for path, folder in folders_at(keys, keys).items()}


class Folders:
    """The folders that some keys are in, as they're spelled at the start of a variable's name."""

    def __init__(self, keys: Iterable[str]) -> None:
        self._by_start: dict[str, set[str]] = defaultdict(set)
        self._shared_starts: set[str] = set()  # as db is for db/host and db_pool
        for key in keys:
            own = {variable_name(path): path for path in values.with_ancestors([key])}
            del own[name := variable_name(key)]
            for start, folder in own.items():
                self._by_start[start].add(folder)
            self._shared_starts.update(set(_starts(name)) - own.keys())

    def guess(self, name: str) -> tuple[str, bool]:
        """Return the likeliest key for a variable, and whether it's the only plausible one."""
        for start in reversed(_starts(name)):
            if folders := self._by_start.get(start):
                rest = name[len(start) + 1 :]
                position, _, field = rest.partition("_")
                if field and values.POSITION.fullmatch(position) and self._has_items(start):
                    rest = f"{position}/{field}"
                is_certain = len(folders) == 1 and start not in self._shared_starts
                return f"{min(folders)}/{rest}", is_certain and bool(rest) and "_" not in rest
        return name, True

    def _has_items(self, start: str) -> bool:
        return f"{start}_0" in self._by_start


def _starts(name: str) -> list[str]:
    """Return the part of a variable's name before each underscore, shortest first."""
    *paths, _ = values.with_ancestors([name.replace("_", "/")])
    return [name[: len(path)] for path in paths]
