"""Random edits to lists, whose values show whether an item has been mixed up with another."""

import re
from collections import defaultdict
from random import Random

from tests.tools.undo_model.world import State

OWNER_FIELDS = {"hosts": "", "services": "/name", "pools": "/host"}
"""The field that identifies each list's items. An item's ``port`` starts with the same text."""
ITEMS_MAX = 5
_KEY = re.compile(rf"(\w+/(?:{'|'.join(OWNER_FIELDS)})/)(\d+)(.*)")

Item = dict[str, bytes]
Writes = dict[str, bytes | None]


def read(state: State) -> dict[str, dict[int, Item]]:
    """Return each list's items, by folder and position."""
    lists: dict[str, dict[int, Item]] = defaultdict(lambda: defaultdict(dict))
    for key, version in state.items():
        if match := _KEY.fullmatch(key):
            lists[match[1]][int(match[2])][match[3]] = version.value
    return lists


def find_damage(state: State) -> str | None:
    """Describe a list that has a gap, or an item with another one's port."""
    for folder, items in read(state).items():
        if max(items) >= len(items):
            return f"leaves a gap in a list: {folder}"
        if field := OWNER_FIELDS[folder.split("/")[1]]:
            for at, item in items.items():
                if not item.get("/port", b"").startswith(item.get(field, b"?") + b":"):
                    return f"edits the wrong list item: {folder}{at}"
    return None


def edit(random: Random, state: State, folder: str, serial: int) -> tuple[str, Writes]:
    """Return a description of a random edit, and the writes that would replace the whole list."""
    items = [item for _, item in sorted(read(state)[folder].items())]
    field = OWNER_FIELDS[folder.split("/")[1]]
    new = {field: b"n%d" % serial} | ({"/port": b"n%d:0" % serial} if field else {})
    at = random.randrange(len(items) or 1)
    growing = ["append", "insert"] * (len(items) < ITEMS_MAX)
    how = random.choice(growing + ["pop", "remove", "swap", "edit", "edit"] * (len(items) > 1))
    if how == "edit":
        items[at] = items[at] | {"/port": b"%s:%d" % (items[at][field], serial)} if field else new
    elif how == "swap":
        items[at], items[at - 1] = items[at - 1], items[at]
    elif how in ("pop", "remove"):
        items.pop(-1 if how == "pop" else at)
    else:
        items.insert(len(items) if how == "append" else at, new)
    writes: Writes = dict.fromkeys(key for key in state if key.startswith(folder))
    for position, item in enumerate(items):
        writes |= {f"{folder}{position}{name}": value for name, value in item.items()}
    return f"{how} {folder}{at}", writes
