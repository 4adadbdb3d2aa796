"""JSON, YAML, and TOML syntax checking for the web UI's editor.

Mappings follow the same rules as ``kvorum kv import``, so duplicate keys are errors. Unlike an
imported file, a value can contain several YAML documents and doesn't have to be a mapping.

Input is untrusted. Its size is limited, YAML is parsed without constructing objects or expanding
aliases, and anything too expensive to parse is reported as unchecked.

When run as a script, this module takes the language as its argument, checks stdin, and prints the
result as JSON.
"""

import json
import os
import re
import sys
import time
import tomllib
from typing import Any, NamedTuple

import yaml

from kvorum.formats.json_source import reject_constant, without_duplicates
from kvorum.formats.limits import TOO_DEEP
from kvorum.formats.toml_source import find_deep_key
from kvorum.formats.yaml_source import Loader, check_maps

CHARACTERS_MAX = {"json": 512 * 1024, "yaml": 64 * 1024, "toml": 64 * 1024}
YAML_SECONDS_MAX = 1.0
"""CPU time limit, since PyYAML is slow on deeply nested brackets."""

_TOML_POSITION = re.compile(r" \(at line (\d+), column (\d+)\)\Z")
_JSON_MISSING = {
    "Expecting ',' delimiter": "a comma or a closing bracket",
    "Expecting ':' delimiter": "a colon",
}
"""Friendlier wording, keyed by message because the json module has no error codes."""
_MESSAGE_CHARACTERS_MAX = 300


class SyntaxResult(NamedTuple):
    """The result of a syntax check.

    ``valid`` is None if the input wasn't checked. Line and column numbers start at 1.
    """

    valid: bool | None
    message: str = ""
    line: int | None = None
    column: int | None = None


def check(text: str, language: str) -> SyntaxResult:
    """Check the syntax of ``text``. This can take a second, so don't call it on the event loop.

    :param language: ``json``, ``yaml``, or ``toml``.
    """
    if len(text) > (limit := CHARACTERS_MAX[language]):
        return SyntaxResult(None, f"the text has {len(text):,} characters; the limit is {limit:,}")
    try:
        result = {"json": _json, "yaml": _yaml, "toml": _toml}[language](text)
    except (RecursionError, TimeoutError):
        return SyntaxResult(None, "the text is too complex to check")
    except (ValueError, OverflowError, yaml.YAMLError) as error:
        result = SyntaxResult(False, str(error).partition("\n")[0])
    return result._replace(message=result.message[:_MESSAGE_CHARACTERS_MAX])


def _json(text: str) -> SyntaxResult:
    try:
        json.loads(
            text,
            # The result is discarded, so use len() to avoid converting huge numbers.
            parse_int=len,
            parse_float=len,
            parse_constant=reject_constant,
            object_pairs_hook=without_duplicates,
        )
    except json.JSONDecodeError as error:
        if missing := _JSON_MISSING.get(error.msg):
            # The parser points at the next token, but the delimiter belongs after the previous one.
            before = text[: error.pos].rstrip()
            line = before.count("\n") + 1
            column = len(before) - before.rfind("\n")
            return SyntaxResult(False, f"{missing} is missing on line {line}.", line, column)
        message = error.msg.removesuffix(" at").removesuffix(" starting")
        return SyntaxResult(False, message, error.lineno, error.colno)
    return SyntaxResult(True)


class _TimedLoader(Loader):
    def __init__(self, text: str) -> None:
        super().__init__(text)
        self._deadline = time.thread_time() + YAML_SECONDS_MAX

    def fetch_more_tokens(self) -> Any:
        if time.thread_time() > self._deadline:
            raise TimeoutError
        return super().fetch_more_tokens()


def _yaml(text: str) -> SyntaxResult:
    try:
        for document in yaml.compose_all(text, _TimedLoader):
            check_maps(document)
    except yaml.MarkedYAMLError as error:
        message = ", ".join(filter(None, (error.context, error.problem)))
        mark = error.problem_mark
        if mark is None:
            return SyntaxResult(False, message)
        return SyntaxResult(False, message, line=mark.line + 1, column=mark.column + 1)
    return SyntaxResult(True)


def _toml(text: str) -> SyntaxResult:
    if line := find_deep_key(text):
        return SyntaxResult(None, f"a key is {TOO_DEEP}", line)
    try:
        tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        if position := _TOML_POSITION.search(str(error)):
            return SyntaxResult(
                False, str(error)[: position.start()], int(position[1]), int(position[2])
            )
        return SyntaxResult(False, str(error), text.count("\n") + 1)
    return SyntaxResult(True)


if __name__ == "__main__":
    os.nice(10)  # Give API requests priority.
    json.dump(check(sys.stdin.buffer.read().decode(), sys.argv[1])._asdict(), sys.stdout)
