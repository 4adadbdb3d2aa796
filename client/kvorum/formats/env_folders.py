"""Keeps the folders and lists of a ``.env`` or ``.properties`` export when someone edits it.

A name doesn't show which of its underscores or dots were slashes, so the folders are inferred from
the keys that the export's comments name.
"""

from collections import defaultdict
from collections.abc import Iterable

from kvorum.formats import values
from kvorum.formats.indexes import as_path
from kvorum.formats.shapes import Shape, folders_at, shape_of

_SEPARATORS = str.maketrans("/.-", "___")


def variable_name(key: str) -> str:
    """Return a key's name in a ``.env`` export."""
    return values.unescape(key).translate(_SEPARATORS)


def shapes(keys: values.Keys) -> dict[str, Shape]:
    """Return the shape of each key and folder."""
    return {path: shape_of(folder) for path, folder in folders_at(keys, keys).items()}


class Folders:
    """The folders that some keys are in, as they're spelled at the start of a flat file's names."""

    def __init__(self, keys: Iterable[str], file_format: str) -> None:
        self._separator = "_" if file_format == "env" else "."
        self._by_start: dict[str, set[str]] = defaultdict(set)
        self._shared_starts: set[str] = set()  # as db is for db/host and db_pool
        for key in keys:
            own = {self._flatten(path): path for path in values.with_ancestors([key])}
            del own[name := self._flatten(key)]
            for start, folder in own.items():
                self._by_start[start].add(folder)
            self._shared_starts.update(set(self._starts(name)) - own.keys())

    def guess(self, name: str) -> tuple[str, bool]:
        """Return the likeliest key for a name, and whether it's the only plausible one."""
        flat, separator = self._flatten(name.replace("/", "~2F")), self._separator
        is_flat = separator == "." or flat == name
        for start in reversed(self._starts(flat)) if is_flat else ():
            # A name with a slash is a path, unless it repeats a top-level name such as /login.
            folders = self._by_start.get(start)
            if folders and ("/" not in name or "~2F" in min(folders).partition("/")[0]):
                rest = flat[len(start) + 1 :]
                position, _, field = rest.partition(separator)
                has_items = f"{start}{separator}0" in self._by_start
                if field and values.POSITION.fullmatch(position) and has_items:
                    rest = f"{position}/{field}"
                is_certain = len(folders) == 1 and start not in self._shared_starts
                return f"{min(folders)}/{rest}", is_certain and bool(rest) and separator not in rest
        return name, True

    def _flatten(self, key: str) -> str:
        return variable_name(key) if self._separator == "_" else as_path(key).replace("/", ".")

    def _starts(self, name: str) -> list[str]:
        """Return the part of a name before each separator, shortest first."""
        *paths, _ = values.with_ancestors([name.replace(self._separator, "/")])
        return [name[: len(path)] for path in paths]
