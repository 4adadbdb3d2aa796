"""Line-by-line diffs of values of any size.

:mod:`difflib` can take quadratic time even for a small edit. Myers's algorithm takes time that
grows with the square of the number of edits instead, which we can limit.
"""

from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

STEPS_MAX = 1_000_000
"""The work limit, enough for about 1,000 moved lines. Beyond it, a diff has one large hunk."""
_STEPS_PER_LINE = 50
"""Shorter values get a lower limit, so that the time grows in proportion to their length."""

_Match = tuple[int, int]
"""The old and new position of an unchanged line."""


class _Edit(NamedTuple):
    """A range of old lines, and the range of new lines that replaces it."""

    old: range
    new: range


class _Run(NamedTuple):
    """Consecutive unchanged lines, whose new positions are ``diagonal`` less than their old."""

    old: range
    diagonal: int
    previous: "_Run | None"


def unified(old: Sequence[str], new: Sequence[str], context: int) -> Iterator[str]:
    """Yield the lines of a unified diff, without the file header."""
    hunks: list[list[_Edit]] = []
    for (i, j), (next_i, next_j) in pairwise([(-1, -1), *_matches(old, new), (len(old), len(new))]):
        edit = _Edit(range(i + 1, next_i), range(j + 1, next_j))
        if edit.old or edit.new:
            if not hunks or edit.old.start - hunks[-1][-1].old.stop > 2 * context:
                hunks.append([])
            hunks[-1].append(edit)
    for edits in hunks:
        first, last = edits[0], edits[-1]
        before, after = min(context, first.old.start), min(context, len(old) - last.old.stop)
        position = first.old.start - before
        if old and new and max(len(old), len(new)) > 1:
            old_range = _format_range(position, last.old.stop + after)
            new_range = _format_range(first.new.start - before, last.new.stop + after)
            yield f"@@ -{old_range} +{new_range} @@"
        for edit in edits:
            yield from (f" {line}" for line in old[position : edit.old.start])
            yield from (f"-{old[i]}" for i in edit.old)
            yield from (f"+{new[j]}" for j in edit.new)
            position = edit.old.stop
        yield from (f" {line}" for line in old[position : position + after])


def _format_range(start: int, stop: int) -> str:
    return str(stop) if stop - start == 1 else f"{start + 1},{stop - start}"


def _matches(old: Sequence[str], new: Sequence[str]) -> list[_Match]:
    """Return the positions of the unchanged lines, in order."""
    shorter = min(len(old), len(new))
    head = next((n for n in range(shorter) if old[n] != new[n]), shorter)
    tail = next((n for n in range(shorter - head) if old[-1 - n] != new[-1 - n]), shorter - head)
    # Lines that only one side has can't match, so rewriting many lines costs no steps.
    shared = set(old[head : len(old) - tail]).intersection(new[head : len(new) - tail])
    old_at, new_at = (
        [n for n in range(head, len(lines) - tail) if lines[n] in shared] for lines in (old, new)
    )
    middle = _common_subsequence([old[n] for n in old_at], [new[n] for n in new_at])
    return [
        *((n, n) for n in range(head)),
        *((old_at[i], new_at[j]) for i, j in middle),
        *((len(old) - n, len(new) - n) for n in range(tail, 0, -1)),
    ]


def _common_subsequence(old: list[str], new: list[str]) -> list[_Match]:
    """Return a longest common subsequence, or nothing if that takes too many steps."""
    # For each diagonal (i - j): the furthest i, and a linked list of the matching runs on the way.
    furthest: dict[int, tuple[int, _Run | None]] = {1: (0, None)}
    unreached = (-1, None)
    steps = -len(old)  # one pass over the lines is free
    edits = 0
    while steps < min(STEPS_MAX, _STEPS_PER_LINE * (len(old) + len(new) + 1)):
        for diagonal in range(-edits, edits + 1, 2):
            removal, insertion = (furthest.get(diagonal + side, unreached) for side in (-1, 1))
            start, run = insertion if removal[0] < insertion[0] else (removal[0] + 1, removal[1])
            i, end = start, min(len(old), len(new) + diagonal)
            while i < end and old[i] == new[i - diagonal]:
                i += 1
            steps += 1 + i - start
            run = _Run(range(start, i), diagonal, run) if i > start else run
            if i >= len(old) and i - diagonal >= len(new):
                return _unwind(run)
            furthest[diagonal] = i, run
        edits += 1
    return []


def _unwind(run: _Run | None) -> list[_Match]:
    matches: list[_Match] = []
    while run:
        matches += ((i, i - run.diagonal) for i in reversed(run.old))
        run = run.previous
    return matches[::-1]
