"""Edits a list under a promotion, an abort, or a revert, through the HTTP API and the leader.

Each case picks a trial with a given verdict, so that rare verdicts are as common as the others.
"""

from collections import Counter
from collections.abc import Iterator
from functools import partial
from itertools import count, pairwise, product
from random import Random
from typing import NamedTuple

import pytest

from service.domain.commands import KvDeleteTree
from service.features.history import guards, lists
from tests.tools.undo_model import identities
from tests.tools.undo_model.trials import SPELLINGS, STYLES, Items, Trial, Verdict, trials
from tests.tools.undo_model.world import PROD, World, require

FOLDER = PROD + "l/"
ACTIONS = "promotion", "abort", "failure", "revert", "forced revert"
SHARES = 4
CHECKED_TRIALS = 250
UNNAMED = [style for style in STYLES if style.lower() != "name"]
_REFUSALS = {"promotion": {"withdrawn"}, "abort": {"unconfirmed"}, "failure": {"unconfirmed"}}
_REFUSALS |= {"revert": {"needs-force", "items-moved"}, "forced revert": {"items-moved"}}
OK = "ok"


class Case(NamedTuple):
    """An action on a list that someone else edits.

    :param twist: ``race`` edits between the check and the write, and ``busy`` does so every time.
        ``churn`` adds a key every time, while the action changes the list's length.
        ``merged`` is a race against a guard that's over its size limit. ``long`` and ``huge`` make
        the list too long to read whole, and too large to compare at all. ``prefix`` makes the list
        the rollout's prefix, and ``trimmed`` removes the history of the edit.
    """

    action: str
    verdict: Verdict
    twist: str = ""
    is_named: bool | None = None


def cases() -> Iterator[Case]:
    """Yield every case, in a fixed order."""
    for action, verdict, twist in product(ACTIONS, Verdict, ("", "race")):
        yield Case(action, verdict, twist)
    for action in ACTIONS:
        yield Case(action, Verdict.MOVED, "race", is_named=True)
        yield Case(action, Verdict.MOVED, "merged", is_named=False)
        yield Case(action, Verdict.REPLACED, is_named=True)
        yield Case(action, Verdict.SAME, "busy", is_named=True)
    for action in ("abort", "failure", "forced revert"):
        yield Case(action, Verdict.EDITED, "busy", is_named=False)
    for action in ("promotion", "abort"):
        yield from (Case(action, verdict, "prefix") for verdict in Verdict)
        yield from (Case(action, verdict, "trimmed") for verdict in (Verdict.SAME, Verdict.GAP))
        yield Case(action, Verdict.REPLACED, "trimmed", is_named=True)
    for action in ("abort", "forced revert"):
        yield Case(action, Verdict.SAME, "churn")
    for action in ("promotion", "abort", "revert"):
        yield Case(action, Verdict.MOVED, "huge")
    yield from (Case("promotion", verdict, "long") for verdict in Verdict)


def run(world: World, random: Random, seed: int) -> Counter[str]:
    """Check one seed's share of the cases, and many trials without the HTTP API."""
    outcomes = Counter[str]()
    for case in [*cases()][seed % SHARES :: SHARES]:
        trial = _find_trial(random, case)
        world.trace.append(f"{case}: {trial}")
        world.propose(KvDeleteTree(PROD.encode()))
        with pytest.MonkeyPatch.context() as patch:
            _apply_limits(case, patch)
            outcomes[f"{case.action} of an edited list: {_Race(world, case, trial).run()}"] += 1
    for is_race in (False, True):
        _check_item_rollback(world, random, is_race=is_race)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(lists, "LIST_BYTES_MAX", 1_000)  # only one item fits
        _check_item_rollback(world, random, is_race=False)
    identities.score(random, CHECKED_TRIALS)
    return outcomes


def _find_trial(random: Random, case: Case) -> Trial:
    styles = {None: [*STYLES], True: ["name", "Name"], False: UNNAMED}[case.is_named]
    for found in trials(random, styles):
        trial = found._replace(is_revert=case.action != "promotion")
        if case.twist == "prefix":
            trial = trial._replace(spelling=SPELLINGS[0])
        is_simple = not trial.rearranges and trial.edits[0] in {"tick", "reweigh"}
        if len(trial.edits) > 1 or (case.twist == "busy" and not is_simple):
            continue
        if case.twist == "churn" and (len(trial.old) == len(trial.new) or 0 in trial.positions):
            continue
        # Otherwise, most of these trials would only edit the items that the change leaves alone.
        is_near = any(trial.old[at:][:1] != trial.later[-1][at:][:1] for at in trial.positions)
        if trial.verdict() is case.verdict and (is_near or case.twist != "busy"):
            return trial
    raise AssertionError


def _apply_limits(case: Case, patch: pytest.MonkeyPatch) -> None:
    if case.twist == "merged":
        patch.setattr(guards, "_PART_PATTERNS_MAX", 2)
    elif case.twist == "long":
        patch.setattr(lists, "WHOLE_LIST_KEYS_MAX", 1)
    elif case.twist == "huge":
        patch.setattr(lists, "LIST_BYTES_MAX", 1_000)


class _Race:
    """One case, from an empty folder."""

    def __init__(self, world: World, case: Case, trial: Trial) -> None:
        self._world, self._case, self._trial = world, case, trial
        self._prefix = FOLDER + "u/" * (case.twist == "prefix")
        self._disturbed = world.state

    def run(self) -> str:
        """Take the action, check what it did, and return its outcome."""
        world, case, trial = self._world, self._case, self._trial
        outcome = self._promote() if case.action == "promotion" else self._undo()
        world.before_next_undo = None
        expected = self._expected_outcomes()
        require(outcome in expected, f"{case.action} of a list has the wrong outcome: {outcome}")
        wanted: dict[str, bytes | None] = {key: it.value for key, it in self._disturbed.items()}
        wanted |= self._writes(trial.old, trial.new) if outcome == OK else {}
        actual = {key: it.value for key, it in world.state.items()}
        is_exact = actual == {key: value for key, value in wanted.items() if value is not None}
        require(is_exact, f"{case.action} leaves the wrong list: {actual}")
        return outcome

    def _expected_outcomes(self) -> set[str]:
        case, trial = self._case, self._trial
        refusals, is_resized = _REFUSALS[case.action], len(trial.later[-1]) != len(trial.old)
        if case.twist == "churn":
            return {"list-busy"}
        if case.action == "revert":
            return {OK} if case.verdict is Verdict.SAME else refusals
        if case.action == "forced revert" and case.verdict is Verdict.EDITED and is_resized:
            return refusals
        return {OK} if trial.is_allowed() else refusals

    def _writes(self, old: Items, new: Items) -> dict[str, bytes | None]:
        return {FOLDER + key: value for key, value in self._trial.writes(old, new).items()}

    def _disturb(self) -> None:
        """Edit the list now, or between the action's check and its write."""
        world, twist, ticks = self._world, self._case.twist, count()

        def edit() -> None:
            for pair in pairwise(self._trial.later):
                writes = self._writes(*pair)
                if twist == "busy":
                    writes = dict.fromkeys(writes, b"tick %d" % next(ticks))
                elif twist == "churn":
                    writes = {FOLDER + self._trial.spelling.format(0, f"k{next(ticks)}"): b"new"}
                world.before_next_undo = edit if twist in {"busy", "churn"} else None
                world.write(writes)
            self._disturbed = world.state

        self._disturbed = world.state
        if twist in {"race", "merged", "busy", "churn"}:
            world.before_next_undo = edit
        else:
            edit()
        if twist == "trimmed":
            world.trim()

    def _promote(self) -> str:
        world, trial = self._world, self._trial
        world.write(self._writes([], trial.old))
        id_ = world.start_rollout(self._prefix, self._writes(trial.old, trial.new))
        require("Trial" in world.fleet.send_report(world.instance), "a canary gets no values")
        self._disturb()
        if world.before_next_undo is None:
            is_offered = "Trial" in world.fleet.send_report(world.instance)
            require(is_offered == trial.is_allowed(), "a canary's values don't follow its item")
        state = world.promote(id_)
        world.finish(id_)
        return OK if state == "confirming" else state

    def _undo(self) -> str:
        world, trial, action = self._world, self._trial, self._case.action
        world.write(self._writes([], trial.new))
        if "revert" in action:
            change = world.write(self._writes(trial.new, trial.old))
            self._disturb()
            response = world.post("/v1/revert", {"Index": change, "Force": "forced" in action})
            return response if isinstance(response, str) else OK
        id_ = world.start_rollout(self._prefix, self._writes(trial.new, trial.old))
        require(world.promote(id_) == "confirming", "a rollout ends for no reason")
        self._disturb()
        abort = partial(world.post, f"/v1/rollouts/{id_}/abort", b"")
        response = world.fail(id_) if action == "failure" else abort()
        state, world.before_next_undo = world.rollout_state(id_), None
        world.finish(id_)
        return {"withdrawn": OK, "confirming": response}.get(state, state)


def _check_item_rollback(world: World, random: Random, *, is_race: bool) -> None:
    """Roll back one item of a list that has since grown or shrunk. It must not leave a gap."""
    world.propose(KvDeleteTree(PROD.encode()))

    def resize(length: int) -> int:
        return world.write({f"{FOLDER}u/{at}/h": b"h" if at < length else None for at in range(5)})

    # Each has a length to restore, a position, and lengths with and without a gap.
    then, position, bad, good = random.choice([(3, 2, 1, 2), (2, 2, 4, 3)])
    for length in (bad, good):
        index, seen = resize(then), resize(good if is_race else length)
        world.before_next_undo = partial(resize, length) if is_race else None
        world.trace.append(f"roll back item {position} from {length} to {then} items, {is_race=}")
        body = {"Prefix": f"{FOLDER}u/{position}/", "To": index, "Seen": seen}
        response = world.post("/v1/rollback", body)
        is_right = response == "needs-force" if length == bad else isinstance(response, dict)
        require(is_right, f"rolling back an item has the wrong outcome: {response}")
