"""Random edits to documents whose list items have hidden IDs, which define the intended result."""

import copy
from collections.abc import Iterator, Sequence
from random import Random
from typing import Any


class Items(dict):
    """A list, as a mapping from hidden IDs to items."""


def render(value: Any) -> Any:
    """Return the document as a user would see it."""
    if isinstance(value, Items):
        return [render(item) for item in value.values()]
    return {k: render(v) for k, v in value.items()} if isinstance(value, dict) else value


def unordered(value: Any) -> Any:
    """Sort a rendered document's lists, since an item has no one right place in another list."""
    if isinstance(value, list):
        return sorted(map(unordered, value), key=repr)
    return {k: unordered(value[k]) for k in sorted(value)} if isinstance(value, dict) else value


def _containers(value: Any) -> Iterator[Any]:
    if isinstance(value, dict):
        yield value
        for child in value.values():
            yield from _containers(child)


def replay(old: Any, new: Any, target: Any) -> Any:
    """Return ``target`` with the edits that turned ``old`` into ``new``, matching items by ID."""
    result = copy.deepcopy(target)
    for name in {**old, **new}:
        if name not in new:
            result.pop(name, None)
        elif name not in old:
            result[name] = new[name]
        elif isinstance(new[name], dict):
            if name in result:
                result[name] = replay(old[name], new[name], result[name])
        elif old[name] != new[name] and (name in result or not isinstance(result, Items)):
            result[name] = new[name]
    return result


class Editor:
    """Makes documents and edits. ``kinds`` are the kinds of list item to use."""

    def __init__(self, seed: int, kinds: Sequence[str] = ("scalar", "name", "url")) -> None:
        self.random = Random(seed)
        self.kinds = kinds

    def _unique(self) -> str:
        return f"x{self.random.getrandbits(48):x}"

    def _item(self, depth: int) -> Any:
        kind = self.random.choice(self.kinds)
        if kind == "scalar":
            return self._unique()
        item = {kind: self._unique(), "a": self.random.randrange(2)}
        return item | {"list": self._list(0)} if depth and self.random.random() < 0.3 else item

    def _list(self, depth: int) -> Items:
        return Items({self._unique(): self._item(depth) for _ in range(self.random.randrange(4))})

    def document(self) -> Any:
        return {"first": self._list(1), "second": self._list(1), "map": {"a": 1, "fixed": 1}}

    def edit(self, document: Any, count: int = 1) -> Any:
        """Return a copy with insertions, removals, moves, and changes to values."""
        result = copy.deepcopy(document)
        for _ in range(count):
            container = self.random.choice(list(_containers(result)))
            if isinstance(container, Items):
                self._edit_list(container)
            elif self.random.random() < 0.3:
                container.pop(self.random.choice("ab"), None)
            else:
                container[self.random.choice("ab")] = self.random.randrange(3)
        return result

    def _edit_list(self, items: Items) -> None:
        pairs = list(items.items())
        action = self.random.choice(["insert", "remove", "move", "set"]) if pairs else "insert"
        if action == "insert":
            pairs.insert(self.random.randint(0, len(pairs)), (self._unique(), self._item(0)))
        else:
            position = self.random.randrange(len(pairs))
            name, item = pairs.pop(position)
            if action == "move":
                pairs.insert(self.random.randint(0, len(pairs)), (name, item))
            elif action == "set":
                pairs.insert(position, (name, self._unique() if isinstance(item, str) else item))
        items.clear()
        items.update(pairs)
