"""Reads the body of ``POST /v1/rollouts``."""

import re
from contextlib import suppress
from typing import Annotated

import msgspec

from service.api.go.numbers import parse_duration
from service.api.native.problems import Problem
from service.api.native.requests import INDEX_MAX, folder_of
from service.domain.quoting import quote_start
from service.domain.rollouts import NewValue, StartRollout
from service.features.history.undo import NAME_BYTES
from service.features.rollouts.routes.documents import KEYS_MAX

BYTES_MAX = 8 * 1024 * 1024
STEPS_MAX = 10
BAKE_MS_MIN, BAKE_MS_MAX = 1_000, 24 * 3_600_000
_STEP = re.compile(r"[1-9][0-9]{0,5}|(?:100|[1-9][0-9]?)%")


class KeyRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, rename="pascal"):
    """A key below the prefix.

    :param New: null deletes the key.
    :param Flags: by default, the key keeps its flags.
    """

    key: str
    new: bytes | None
    flags: int | None = None


class RolloutRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, rename="pascal"):
    """A change of up to 10,000 keys.

    :param Steps: for each step, how many instances try the change in all, such as 1 or 25%. Without
        steps, the keys are written at once.
    :param Bake: the duration of each step.
    :param Confirm: how long the instances are watched after the write; by default, Bake.
    :param Seen: the Index of a dry run. Nothing happens if a key below the prefix has changed.
    :param Prune: also delete the keys below the prefix that Keys lacks.
    """

    prefix: str
    keys: list[KeyRequest]
    steps: list[str | int] | None = None
    bake: str = "2m"
    confirm: str | None = None
    seen: Annotated[int, msgspec.Meta(ge=0, le=INDEX_MAX)] | None = None
    prune: bool = False
    dry_run: bool = False


def command_of(asked: RolloutRequest, value_bytes_max: int) -> StartRollout:
    """Validate a request and convert it to a command. The caller adds the instances and the author.

    :raises Problem: when the request is invalid.
    """
    prefix = folder_of("Prefix", asked.prefix.encode())
    if asked.prune and not asked.keys:
        raise Problem(400, "Keys is empty, so Prune would delete every key below the prefix")
    check_count(len(asked.keys))
    check_names(sum(len(one.key.encode()) for one in asked.keys), "Keys")
    keys: dict[bytes, NewValue] = {}
    for one in asked.keys:
        new = _new_value(one, prefix, value_bytes_max)
        if keys.setdefault(new.name, new) is not new:
            raise Problem(400, f"Keys contains {quote_start(one.key)} twice")
    steps = _steps(list(map(str, asked.steps or [])))
    if asked.confirm is not None and not steps:
        raise Problem(400, "Confirm needs Steps; without steps, no instance is watched")
    bake_ms = _duration_ms("Bake", asked.bake)
    confirm_ms = 0 if asked.confirm is None else _duration_ms("Confirm", asked.confirm)
    values = [keys[name] for name in sorted(keys)]
    return StartRollout(prefix, values, steps, bake_ms, asked.seen, confirm_ms=confirm_ms)


def check_count(count: int, what: str = "Keys has") -> None:
    """Refuse too many keys."""
    if count > KEYS_MAX:
        raise Problem(413, f"{what} {count} keys; the limit is {KEYS_MAX}")


def check_names(size: int, what: str) -> None:
    """Refuse keys whose whole names have too many bytes together."""
    if size > (limit := KEYS_MAX * NAME_BYTES):
        raise Problem(413, f"the names of {what} have {size} bytes; the limit is {limit}")


def _new_value(one: KeyRequest, prefix: bytes, value_bytes_max: int) -> NewValue:
    key = one.key.encode()
    if not key.startswith(prefix):
        raise Problem(400, f"{quote_start(key)} is not below {quote_start(prefix)}")
    if (size := len(one.new or b"")) > value_bytes_max:
        text = f"the value of {quote_start(key)} has {size} bytes; the limit is {value_bytes_max}"
        raise Problem(413, text)
    if not 0 <= (one.flags or 0) < 2**64:
        text = f"the flags of {quote_start(key)} must be from 0 to {2**64 - 1}"
        raise Problem(400, text)
    return NewValue(key.removeprefix(prefix), one.new, one.flags)


def _steps(steps: list[str]) -> list[str]:
    if len(steps) > STEPS_MAX:
        raise Problem(400, f"there are {len(steps)} steps; the limit is {STEPS_MAX}")
    for step in steps:
        if not _STEP.fullmatch(step):
            expected = "expected a number of instances from 1, or a percentage from 1% to 100%"
            raise Problem(400, f"a step is {quote_start(step)}; {expected}")
    return steps


def _duration_ms(name: str, text: str) -> int:
    with suppress(ValueError):
        if len(text) < 100 and BAKE_MS_MIN <= (ms := parse_duration(text) // 10**6) <= BAKE_MS_MAX:
            return ms
    expected = "expected a duration from 1s to 24h, such as 30s or 2m"
    raise Problem(400, f"{name} is {quote_start(text)}; {expected}")
