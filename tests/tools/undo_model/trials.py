"""Generates a change to a list, and someone else's edits to it, for items with hidden identities.

Two oracles judge each trial. :meth:`Trial.is_safe` knows which item is which, and
:meth:`Trial.verdict` restates the documented rule, which only sees the stored fields.
"""

from collections.abc import Callable, Iterator, Sequence
from enum import IntEnum
from itertools import count, pairwise
from random import Random
from typing import NamedTuple

from tests.tools.undo_model.lists import Writes


class Verdict(IntEnum):
    """What the stored fields show about an item, from best to worst."""

    SAME = 0
    EDITED = 1
    REPLACED = 2
    MOVED = 3
    GAP = 4


class Item(NamedTuple):
    """A list item. Its ``id`` is never stored."""

    id: int
    fields: dict[str, str]

    def set(self, **fields: object) -> "Item":
        return Item(self.id, self.fields | {name: str(value) for name, value in fields.items()})


Items = list[Item]
STYLES: dict[str, Callable[[int], dict[str, str]]] = {
    "name": lambda n: {"name": f"n{n}", "host": f"h{n}"},
    "Name": lambda n: {"Name": f"n{n}", "host": f"h{n}"},
    "host": lambda n: {"host": f"h{n}"},
    "host and role": lambda n: {"host": f"h{n}", "role": "replica" if n else "primary"},
    "host and rank": lambda n: {"host": f"h{n}", "rank": str(n)},
    "port": lambda n: {"port": str(8000 + n)},
    "two shared fields": lambda n: {"zone": "ab"[n % 2], "tier": f"t{n // 2}"},
    "anonymous": lambda _: {},
    "shared name": lambda n: {"name": "web", "host": f"h{n}"},
}
"""What tells the items apart. All of them also have a ``pool`` and a ``weight``."""
SPELLINGS = "u/{}/{}", "u[{}].{}"
CHANGES = ["set"] * 5 + ["set all", "rehost", "append", "remove", "swap"]
HARMLESS = ["tick", "reweigh", "swap weights", "swap roles", "add field", "rehost", "append"]
REARRANGING = ["swap", "insert", "remove", "replace"]


class Trial(NamedTuple):
    """A change from ``old`` to ``new``, which is replayed on the last of ``later``."""

    style: str
    edits: list[str]
    old: Items
    new: Items
    later: list[Items]
    spelling: str
    is_atomic: bool
    is_revert: bool

    def keys(self, items: Items) -> dict[str, bytes]:
        return {
            self.spelling.format(position, name): value.encode()
            for position, item in enumerate(items)
            for name, value in item.fields.items()
        }

    def writes(self, old: Items, new: Items) -> Writes:
        before, after = self.keys(old), self.keys(new)
        return {
            key: after.get(key)
            for key in sorted(before | after)
            if before.get(key) != after.get(key)
        }

    @property
    def positions(self) -> list[int]:
        """The positions that the change writes to."""
        every = range(max(len(self.old), len(self.new)))
        return [at for at in every if fields_at(self.old, at) != fields_at(self.new, at)]

    @property
    def rearranges(self) -> bool:
        """Whether the change adds, removes, renames, or moves an item."""
        return any(_compare(self.old, self.new, at) > Verdict.EDITED for at in self.positions)

    def verdict(self) -> Verdict:
        """Return the worst that has visibly happened to the items that the change writes to."""
        old, new, target = self.old, self.new, self.later[-1]
        worst = Verdict.SAME
        for at in self.positions:
            if fields_at(old, at) != fields_at(target, at):
                is_rearranged = _compare(old, new, at) > Verdict.EDITED
                least = Verdict.REPLACED if is_rearranged else Verdict.SAME
                worst = max(worst, least, _compare(old, target, at))
        has_gap = len(target) < len(old) < len(new) or len(new) < len(old) < len(target)
        return worst or (Verdict.GAP if has_gap else Verdict.SAME)

    def is_allowed(self) -> bool:
        """Return whether the rule lets a rollout promote or revert the change."""
        return self.verdict() <= (Verdict.EDITED if self.is_revert else Verdict.SAME)

    def with_edit(self, random: Random, kinds: list[str]) -> "Trial":
        """Return the trial after one more edit by someone else."""
        how = random.choice(kinds)
        items = _edit(random, how, self.later[-1], self.style, count(1_000))
        return self._replace(edits=[*self.edits, how], later=[*self.later, items])

    def overwrites(self) -> bool:
        """Return whether someone else wrote one of the change's own keys."""
        others = (key for pair in pairwise(self.later) for key in self.writes(*pair))
        return not self.writes(self.old, self.new).keys().isdisjoint(others)

    def is_safe(self) -> bool:
        """Return whether writing by position has the same effect as writing by identity."""
        old = {item.id: item.fields for item in self.old}
        new = {item.id: item.fields for item in self.new}
        target = self.later[-1]
        intended = [
            item.set(**dict(new[item.id].items() - old[item.id].items()))
            if item.id in old.keys() & new.keys()
            else item
            for item in target
            if item.id in new or item.id not in old
        ]
        intended += [item for item in self.new if item.id not in old]
        if [*old] != [*new]:  # the items that the change rearranges go where it put them
            order = {id_: position for position, id_ in enumerate(new)}
            places = [position for position, item in enumerate(intended) if item.id in order]
            ordered = sorted((intended[at] for at in places), key=lambda item: order[item.id])
            for position, item in zip(places, ordered, strict=True):
                intended[position] = item
        written = self.keys(target) | self.writes(self.old, self.new)
        result = {key: value for key, value in written.items() if value is not None}
        if result == self.keys(intended):
            return True
        # Edits to the items that the change doesn't touch can't make it wrong, except for gaps.
        pairs = zip([*self.old, None], [*self.new, None], [*target, None], strict=False)
        is_untouched = all(a == c for a, b, c in pairs if a != b)
        return is_untouched and len(target) == len(self.old)


def fields_at(items: Items, at: int) -> dict[str, str] | None:
    return items[at].fields if at < len(items) else None


def name_at(items: Items, at: int) -> str | None:
    fields = fields_at(items, at) or {}
    return fields.get("name") or fields.get("Name")


def label(items: Items, at: int) -> object:
    """Return an item's name if it's unique, and otherwise its fields."""
    name = name_at(items, at)
    is_unique = name and [name_at(items, other) for other in range(len(items))].count(name) == 1
    return name if is_unique else fields_at(items, at)


def _compare(old: Items, new: Items, at: int) -> Verdict:
    was, now = label(old, at), label(new, at)
    if was == now or fields_at(old, at) == fields_at(new, at):
        return Verdict.SAME
    for other in range(max(len(old), len(new))):
        lost, gained = label(old, other), label(new, other)
        if lost != gained and ((was and was == gained) or (now and now == lost)):
            return Verdict.MOVED
    is_edited = was and now and name_at(old, at) == name_at(new, at)
    return Verdict.EDITED if is_edited else Verdict.REPLACED


def _edit(random: Random, how: str, items: Items, style: str, serial: Iterator[int]) -> Items:
    items, number = [*items], next(serial)
    at, other = random.sample(range(len(items)), 2) if len(items) > 1 else (0, 0)
    one, two = items[at], items[other]
    new = Item(number, STYLES[style](number) | {"pool": one.fields["pool"], "weight": "1"})
    if how not in {"append", *REARRANGING}:
        items = _edit_fields(how, items, at, other, number)
    elif how == "swap":
        items[at], items[other] = two, one
    elif how != "remove" or len(items) > 1:
        start = len(items) if how == "append" else at
        items[start : start + (how in {"remove", "replace"})] = [] if how == "remove" else [new]
    if "rank" in one.fields:
        items = [item.set(rank=position) for position, item in enumerate(items)]
    return items


def _edit_fields(how: str, items: Items, at: int, other: int, number: int) -> Items:
    one, two = items[at], items[other]
    field = {"swap weights": "weight", "swap roles": "role"}.get(how, "")
    match how:
        case "set":
            items[at] = one.set(pool=number)
        case "set all":
            items = [item.set(pool=number) for item in items]
        case "tick":
            items[at] = one.set(weight=number)
        case "reweigh":
            items[at], items[other] = one.set(weight=number), two.set(weight=-number)
        case "swap weights" | "swap roles" if field in one.fields:
            items[at] = one.set(**{field: two.fields[field]})
            items[other] = two.set(**{field: one.fields[field]})
        case "add field":
            items[at] = one.set(note=f"note{number}")
        case "rehost" if "host" in one.fields:
            items[at] = one.set(host=f"h{number}")
    return items


def trials(random: Random, styles: Sequence[str] = (*STYLES,)) -> Iterator[Trial]:
    """Yield trials in which the change's own keys aren't overwritten, which would end them."""
    while True:
        style, serial = random.choice(styles), count(100)
        weight = random.choice([lambda _: "1", lambda n: str(10 * n + 10)])
        old = [
            Item(n, STYLES[style](n) | {"pool": "5", "weight": weight(n)})
            for n in range(random.randint(1, 5))
        ]
        new = _edit(random, random.choice(CHANGES), old, style, serial)
        if is_revert := random.random() < 0.5:
            old, new = new, old
        kinds = HARMLESS + REARRANGING * random.randrange(3)
        edits = random.choices(kinds, k=random.choice([1, 1, 2, 3]))
        later = [old]
        for how in edits:
            later.append(_edit(random, how, later[-1], style, serial))
        is_atomic = random.random() < 0.75
        trial = Trial(style, edits, old, new, later, random.choice(SPELLINGS), is_atomic, is_revert)
        is_edited = any(trial.writes(*pair) for pair in pairwise(later))
        if trial.positions and is_edited and not trial.overwrites():
            yield trial
