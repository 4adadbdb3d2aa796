"""Reads the rules of protected prefixes."""

from sqlite3 import Connection
from typing import Any, NamedTuple

import msgspec

from service.domain.effects import Checks
from service.domain.keys import Prefixes
from service.domain.rollouts import Trial
from service.features.rollouts.rows import overlap
from service.store.disk import engine

LEVEL = 5
RULES_MAX = 1_000
_TRIAL = msgspec.msgpack.Decoder(Trial)


class Rule(NamedTuple):
    """A protected prefix, the index of the change that has set its rule, and the required trial."""

    prefix: bytes
    at: int
    trial: Trial


def overlapping(connection: Connection, prefix: bytes = b"") -> list[Rule]:
    """Read the rules above, at and below a prefix, in byte order. This works at any level."""
    if engine.level(connection) < LEVEL:
        return []
    found = connection.execute("SELECT * FROM protections ORDER BY prefix").fetchall()
    return [Rule(own, at, _TRIAL.decode(trial)) for own, at, trial in found if overlap(own, prefix)]


def covering(connection: Connection, prefix: bytes) -> list[Rule]:
    """Read the rules that protect all keys of a prefix. The shortest prefix comes first."""
    return [one for one in overlapping(connection, prefix) if prefix.startswith(one.prefix)]


def checks(connection: Connection) -> Checks:
    """Read the protected prefixes, with which the nodes compare each write."""
    prefixes = [one.prefix for one in overlapping(connection)]
    return Checks(protected=Prefixes(prefixes) if prefixes else None)


def is_rule(row: Any) -> bool:
    """Whether an archive's row of the table of rules is valid."""
    try:
        _TRIAL.decode(row[-1])
    except ValueError:
        return False
    return bool(row[0].endswith(b"/"))
