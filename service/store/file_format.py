"""Defines the state file's format versions, and converts unsigned integers for SQLite."""

from service.domain.levels import FEATURE_LEVEL, FIRST
from service.errors import StateUnreadable

APPLICATION_ID = 0x6B766F72
"""SQLite's application id in the header of every state file: the letters ``kvor``."""

FORMAT_VERSION = 2
"""The format number of a state file at the first feature level. Each further level increases the
number by one. So a version of kvorum that does not support the level refuses the file.
"""

TIME_MS_MAX = 253_402_300_799_999
"""The end of the year 9999 in milliseconds since 1970. A later time can't be shown."""


INTEGER_MODULUS = 1 << 64
INTEGER_SIGNED_MAX = (1 << 63) - 1


def to_signed(number: int) -> int:
    """Convert an unsigned 64-bit number into the signed number with the same bits, because SQLite
    has only signed numbers.
    """
    return number - INTEGER_MODULUS if number > INTEGER_SIGNED_MAX else number


def to_unsigned(number: int) -> int:
    """Convert a signed 64-bit number from SQLite into the unsigned number with the same bits."""
    return number + INTEGER_MODULUS if number < 0 else number


def format_of(level: int) -> int:
    """The file format version that a state file has at the given feature level."""
    return FORMAT_VERSION + level - FIRST


def level_of(version: int) -> int:
    """The feature level of a state file with the format number ``version``."""
    return max(FIRST, version - FORMAT_VERSION + FIRST)


def check_version(path: str, application_id: int, version: int) -> None:
    """Refuse a file that is not a state of kvorum, or that has an unknown feature level.

    :raises StateUnreadable: when the file is refused. The message contains the path, the problem
        and a solution.
    """
    if application_id != APPLICATION_ID:
        raise StateUnreadable(
            f"{path} is not a state file of kvorum: its application id is {application_id:#x}, not"
            f" {APPLICATION_ID:#x}"
        )
    if level_of(version) > FEATURE_LEVEL:
        raise StateUnreadable(
            f"{path} needs level {level_of(version)}, but this version only knows levels up to"
            f" {FEATURE_LEVEL}; start the version that the other nodes use"
        )
    if version < 1:
        raise StateUnreadable(f"{path} is incomplete: its format version is {version}")
    if version < FORMAT_VERSION:
        raise StateUnreadable(
            f"{path} has format {version}, but this version needs format {FORMAT_VERSION} or"
            " higher; start the node once with kvorum 1.0.0, which converts the file"
        )
