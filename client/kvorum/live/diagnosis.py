"""Finds the stored keys that make the settings invalid, and tells the user how to fix them."""

import shlex
from collections.abc import Callable
from contextlib import suppress

from kvorum.live.errors import Invalid, InvalidName
from kvorum.live.models.fields import Keys
from kvorum.live.prefixes import Prefixes, Snapshot
from kvorum.text import format_names

_ATTEMPTS_MAX = 32
"""How many times to validate the keys while searching. A sidecar runs a command each time."""


class Diagnosis:
    """The keys to blame for a rejection, found by reverting them one by one until the rest pass.

    Validators see these combinations of old and new keys, but the application never runs them.

    :param parse: validates keys with their full names, or raises :class:`Invalid`.
    :param valid: the last valid revision, if there is one.
    """

    def __init__(
        self,
        prefixes: Prefixes,
        parse: Callable[[Keys], object],
        invalid: Snapshot,
        problem: Invalid,
        valid: Snapshot | None,
    ) -> None:
        self._prefixes = prefixes
        self._parse = parse
        self.invalid = invalid
        self.problem = problem
        self._valid = valid
        self._old = valid.keys if valid else {}
        self._empty_prefixes = sorted(prefixes.empty(invalid.keys) - invalid.expired)
        self._attempts_left = _ATTEMPTS_MAX
        self._rejected: dict[str, Invalid] = {}
        self._others = [
            key
            for key in sorted({*self._old, *invalid.keys})
            if self._old.get(key) != invalid.keys.get(key)
        ]
        self._repaired = problem if self._empty_prefixes else self._revert_rejected_keys()

    def only_undoes_rejected_values(self, fallback: object) -> bool:
        """Return whether the settings would equal ``fallback`` without the rejected writes.

        A deletion doesn't count as one, since undoing it could bring back a key that expired.
        """
        return self._rejected.keys() <= self.invalid.keys.keys() and self._repaired == fallback

    def refusal(self) -> Invalid:
        """Build the error for a process that can't start. It names keys, but never values."""
        problems = {problem.key: problem for problem in reversed(self._rejected.values())}
        problems.pop(self.problem.key, None)
        parts = [self.problem.rule, *map(str, reversed(problems.values()))]
        if self._valid and self._others and not self._empty_prefixes:
            parts.append(
                f"starting from revision {self._valid.revision} instead would undo the changes to"
                f" {format_names(self._others)}"
            )
        return Invalid(self.problem.key, f"{'; '.join(parts)}. {self._advice()}")

    def _revert_rejected_keys(self) -> object:
        """Return the settings with the rejected keys reverted, or the problem that remains."""
        keys = self.invalid.keys
        outcome: object = self.problem
        while isinstance(problem := outcome, Invalid):
            named = self._named_by(problem)
            # Without a valid revision, reverting means deleting, which breaks any required key.
            for key in named[:1] or (self._others if self._valid else []):
                if not self._attempts_left:
                    return problem
                self._attempts_left -= 1
                reverted = {name: value for name, value in keys.items() if name != key}
                if key in self._old:
                    reverted[key] = self._old[key]
                try:
                    outcome = self._parse(reverted)
                except Invalid as error:
                    outcome = error
                if named or not isinstance(outcome, Invalid) or outcome.args != problem.args:
                    break
            else:
                return problem
            keys = reverted
            self._others.remove(key)
            self._rejected[key] = problem
        return outcome

    def _named_by(self, problem: Invalid) -> list[str]:
        """Return the changed keys that hold the problem's field, highest precedence first."""
        return [
            key
            for prefix in reversed(self._prefixes.names)
            for key in self._others
            # The field may be part of a key that holds a JSON document.
            if problem.key and f"{prefix}{problem.key}/".startswith(f"{key}/")
        ]

    def _advice(self) -> str:
        if self._empty_prefixes:
            prefix = self._empty_prefixes[0]
            command = (
                f"kvorum rollback {shlex.quote(prefix)} --to {self._valid.revision}"
                if self._valid
                else _put(f"{prefix}KEY")
            )
            return f"To start, run: {command}"
        keys = [key for key in self._rejected if key in self.invalid.keys] or [*self._rejected]
        commands = "; ".join(map(self._fix, keys)) or _put(self._missing_key())
        if any(key in self.invalid.keys for key in keys):
            return f"To start, delete what isn't needed with kvorum kv delete, or run: {commands}"
        return f"To start, run: {commands}"

    def _fix(self, key: str) -> str:
        """Return a command that fixes a rejected key, by renaming it or replacing its value."""
        if not isinstance(problem := self._rejected[key], InvalidName):
            return _put(key)
        prefix = max(filter(key.startswith, self._prefixes.names), key=len)
        old, new = shlex.quote(key), shlex.quote(prefix + (problem.new_name or "NEW_NAME"))
        # --cas 0 keeps the command from overwriting another key.
        return f"kvorum kv get {old} | kvorum kv put --cas 0 {new} - && kvorum kv delete {old}"

    def _missing_key(self) -> str:
        """Return the key that the problem asks for, or a placeholder if it isn't about one key."""
        prefix, field = self._prefixes.names[-1], self.problem.key
        with suppress(Invalid):
            merged = self._prefixes.merge(self.invalid.keys, self.invalid.expired)
            if any(key.startswith(f"{field}/") for key in merged):
                field += "/KEY"
        return prefix + (field or "KEY")


def _put(key: str) -> str:
    return f"kvorum kv put {shlex.quote(key)} VALUE"
