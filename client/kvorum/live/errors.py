"""Validation errors for live settings, worded so that they never reveal a secret value."""

import sysconfig
import traceback
from collections.abc import Iterable
from pathlib import PurePath

from kvorum.errors import KvorumError
from kvorum.text import escaped

_SECRET_BYTES_MIN = 4
"""Shorter values, such as ``1`` or ``on``, often appear in error messages by coincidence."""
_PACKAGE_DIRECTORIES = frozenset({"site-packages", "dist-packages"})


class Invalid(KvorumError, ValueError):  # Pydantic only records locations for ValueError
    """The settings failed validation. Raise this in a validator or callback to reject a change.

    :ivar key: the invalid key relative to the prefix, or an empty string if the error applies to
        the settings as a whole. In a nested class's validator, pass just the field name and kvorum
        adds the path.
    :ivar rule: the message that follows the key, such as ``must be at most 32``. It appears in logs
        and status reports, so don't include the value.
    """

    def __init__(self, key: str, rule: str) -> None:
        super().__init__(key, rule)
        self.key = key
        self.rule = rule

    def __str__(self) -> str:
        return escaped(f"{self.key} {self.rule}".strip())


class InvalidName(Invalid):
    """A key can't be used because of its name, so no other value would help.

    :ivar new_name: the name that the key should have, relative to the prefix, if that's known.
    """

    def __init__(self, key: str, rule: str, new_name: str | None = None) -> None:
        super().__init__(key, rule)
        self.new_name = new_name


def rejection(error: BaseException, values: Iterable[bytes], key: str = "") -> Invalid:
    """Convert an application exception to :class:`Invalid`.

    The result doesn't refer to the original exception, which may contain secrets.

    :param values: the raw values, which must not appear in the message.
    :param key: the key being validated, or an empty string for the settings as a whole.
    """
    if isinstance(error, Invalid):
        relative_key = error.key.removeprefix(f"{key}/") if key else error.key
        path = "/".join(filter(None, (key, relative_key)))
        if isinstance(error, InvalidName):
            return InvalidName(path, error.rule, error.new_name)
        return Invalid(path, error.rule)
    text = describe_exception(error, values)
    if key and text.startswith(("must ", f"{key} ")):
        return Invalid(key, text.removeprefix(f"{key} "))
    return Invalid(key, f"was rejected: {text}" if key else f"the application rejected it: {text}")


def describe_exception(error: BaseException, values: Iterable[bytes]) -> str:
    """Describe an application exception without revealing ``values``, which may be secret.

    A formatted message could include a value in any form, so we only show messages that are string
    literals in the raising function. Otherwise, we report the exception's type and location,
    preferring the innermost frame in the application's own code.
    """
    text = type(error).__name__
    if frames := list(traceback.walk_tb(error.__traceback__)):
        application_frames = [
            entry for entry in frames if _is_application_file(entry[0].f_code.co_filename)
        ]
        frame, line = (application_frames or frames)[-1]
        code = frame.f_code
        constants = frames[-1][0].f_code.co_consts
        text += f" in {code.co_name}, {PurePath(code.co_filename).name} line {line}"
        message = error.args[0] if len(error.args) == 1 else None
        if (
            isinstance(message, str)
            and message
            and any(message is constant for constant in constants)
        ):
            encoded = message.encode(errors="replace")
            if not any(len(value) >= _SECRET_BYTES_MIN and value in encoded for value in values):
                text = message
    return text


def _is_application_file(file: str) -> bool:
    """Return whether a file is application code, as opposed to library or generated code."""
    path = PurePath(file)
    libraries = [sysconfig.get_path("stdlib"), str(PurePath(__file__).parents[1])]
    is_installed = _PACKAGE_DIRECTORIES.intersection(path.parts)
    return not (file.startswith("<") or is_installed or any(map(path.is_relative_to, libraries)))


def redacted_traceback(error: BaseException) -> str:
    """Format a traceback without the exception's message or causes, which may contain secrets."""
    return "".join([*traceback.format_tb(error.__traceback__), type(error).__name__])
