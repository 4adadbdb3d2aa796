"""A JSON decoder that matches the behavior and error messages of Go's ``encoding/json``.

Anything after the first value is ignored. Objects decode to ordered lists of pairs, because Go uses
the last of any duplicate fields and reports the first error that it encounters.
"""

import json
import re
from collections.abc import Iterable
from typing import Any

DEPTH_MAX = 200
"""The maximum depth of nested values. Consul's clients send three levels."""
VALUES_MAX = 10_000
"""The maximum number of JSON values in a body. Go has no such limit."""

_SPACE = re.compile(rb"[ \t\n\r]*")
_LITERALS = {ord("t"): b"true", ord("f"): b"false", ord("n"): b"null"}
_SURROGATES = re.compile("[\ud800-\udfff]")
# Cap the repetitions, since the regex engine allocates memory for each one.
_VALID_STRING = re.compile(rb'(?:[^"\\\x00-\x1f]+|\\["\\/bfnrt]|\\u[0-9a-fA-F]{4}){1,1000}')
_DIGITS = re.compile(rb"[0-9]*")
_HEX = b"0123456789abcdefABCDEF"
_OPEN = b"{["
_CLOSE = {ord("{"): ord("}"), ord("["): ord("]")}


class JsonError(Exception):
    """Invalid JSON, or a value of the wrong type. The message matches Go's."""


class Number(str):
    """An unparsed JSON number, like Go's ``json.Number``."""

    __slots__ = ()


class Pairs(list[tuple[str, Any]]):
    """A decoded JSON object, as a list of its (name, value) pairs in their original order."""


def decode(data: bytes, values_max: int = VALUES_MAX) -> Any:
    """Decode the first value of a body.

    :param values_max: the maximum number of values in the body, including nested values.
    :returns: None, a bool, a str, a :class:`Number`, a list or :class:`Pairs`.
    :raises JsonError: with Go's error text.
    """
    end = _Scanner(data, values_max).scan()
    text = data[:end].decode("utf-8", "surrogateescape")
    return _replace_surrogates(
        json.loads(text, object_pairs_hook=Pairs, parse_int=Number, parse_float=Number)
    )


def kind(value: Any) -> str:
    """Return the name of a JSON value's type as in Go's error messages, such as ``object``."""
    if isinstance(value, bool):
        return "bool"
    if isinstance(value, Number):
        return "number"
    if isinstance(value, Pairs):
        return "object"
    return "array" if isinstance(value, list) else "string"


def type_mismatch(value: Any, target: str, go_type: str) -> JsonError:
    """Build Go's error for a JSON value of the wrong type.

    :param target: either ``Go value`` or ``Go struct field X.Y``.
    :param go_type: the expected type.
    """
    return JsonError(f"json: cannot unmarshal {kind(value)} into {target} of type {go_type}")


def unsigned(value: Any, target: str, bits: int = 64) -> int:
    """Convert a JSON value to an unsigned integer, or raise :class:`JsonError`."""
    go_type = f"uint{bits}"
    if not isinstance(value, Number):
        raise type_mismatch(value, target, go_type)
    if not value.isdecimal() or len(value) > 20 or int(value) >= 1 << bits:
        raise JsonError(f"json: cannot unmarshal number {value} into {target} of type {go_type}")
    return int(value)


def text(value: Any, target: str, go_type: str = "string") -> str:
    """Return a JSON value if it's a string, or raise :class:`JsonError`."""
    if not isinstance(value, str) or isinstance(value, Number):
        raise type_mismatch(value, target, go_type)
    return value


def _replace_surrogates(value: Any) -> Any:
    """Replace lone surrogates, including those from invalid UTF-8, with U+FFFD as Go does."""
    if isinstance(value, Number):
        return value
    if isinstance(value, str):
        return _SURROGATES.sub("\ufffd", value)
    if isinstance(value, Pairs):
        return Pairs((_replace_surrogates(name), _replace_surrogates(item)) for name, item in value)
    if isinstance(value, list):
        return [_replace_surrogates(item) for item in value]
    return value


class _Scanner:
    """A JSON syntax checker that produces Go's error messages."""

    def __init__(self, data: bytes, values_max: int) -> None:
        self._data = data
        self._offset = 0
        self._values = 0
        self._values_max = values_max

    def scan(self) -> int:
        """Check the syntax of the first JSON value, and return the byte offset at which it ends."""
        self._skip_whitespace()
        if self._offset >= len(self._data):
            raise JsonError("EOF")
        stack: list[int] = []
        self._begin_value(stack)
        while stack:
            self._continue_container(stack)
        return self._offset

    def _begin_value(self, stack: list[int]) -> None:
        """Consume a scalar, or open an object or array and descend into its first value."""
        self._values += 1
        if self._values > self._values_max:
            raise JsonError(f"the body contains more than {self._values_max} values")
        first = self._peek()
        if first in _OPEN:
            self._offset += 1
            stack.append(first)
            if len(stack) > DEPTH_MAX:
                raise JsonError("exceeded max depth")
            self._begin_first(stack)
        elif first == ord('"'):
            self._string()
        elif first in _LITERALS:
            self._literal(_LITERALS[first])
        elif first == ord("-") or ord("0") <= first <= ord("9"):
            self._number()
        else:
            raise self._unexpected("looking for beginning of value")

    def _begin_first(self, stack: list[int]) -> None:
        if self._peek_past_space() == _CLOSE[stack[-1]]:
            self._offset += 1
            stack.pop()
            return
        if stack[-1] == ord("{"):
            self._name()
        self._begin_value(stack)

    def _continue_container(self, stack: list[int]) -> None:
        """Continue with the enclosing object or array after a nested value."""
        byte = self._peek_past_space()
        in_object = stack[-1] == ord("{")
        if byte == _CLOSE[stack[-1]]:
            self._offset += 1
            stack.pop()
        elif byte == ord(","):
            self._offset += 1
            self._peek_past_space()
            if in_object:
                self._name()
            self._begin_value(stack)
        else:
            raise self._unexpected(
                "after object key:value pair" if in_object else "after array element"
            )

    def _name(self) -> None:
        if self._peek() != ord('"'):
            raise self._unexpected("looking for beginning of object key string")
        self._string()
        if self._peek_past_space() != ord(":"):
            raise self._unexpected("after object key")
        self._offset += 1
        self._peek_past_space()

    def _string(self) -> None:
        self._offset += 1
        while valid := _VALID_STRING.match(self._data, self._offset):
            self._offset = valid.end()
        byte = self._peek()
        if byte == ord('"'):
            self._offset += 1
            return
        if byte != ord("\\"):
            raise self._unexpected("in string literal")
        self._offset += 1
        if self._peek() != ord("u"):
            raise self._unexpected("in string escape code")
        self._offset += 1
        while self._peek() in _HEX:  # skip to the invalid digit; a valid escape matched above
            self._offset += 1
        raise self._unexpected("in \\u hexadecimal character escape")

    def _literal(self, literal: bytes) -> None:
        for expected in literal:
            if self._peek() != expected:
                raise self._unexpected(
                    f"in literal {literal.decode()} (expecting {_quoted(expected)})"
                )
            self._offset += 1

    def _number(self) -> None:
        if self._peek() == ord("-"):
            self._offset += 1
        if self._peek() == ord("0"):
            self._offset += 1
        else:
            self._digits("in numeric literal")
        if self._peek_or_eof() == ord("."):
            self._offset += 1
            self._digits("after decimal point in numeric literal")
        if self._peek_or_eof() in (ord("e"), ord("E")):
            self._offset += 1
            if self._peek() in b"+-":
                self._offset += 1
            self._digits("in exponent of numeric literal")

    def _digits(self, context: str) -> None:
        digits = _DIGITS.match(self._data, self._offset)
        end = digits.end() if digits else self._offset
        if end == self._offset:
            self._peek()  # raises a different error at the end of the input
            raise self._unexpected(context)
        self._offset = end

    def _skip_whitespace(self) -> None:
        space = _SPACE.match(self._data, self._offset)
        self._offset = space.end() if space else self._offset

    def _peek_past_space(self) -> int:
        self._skip_whitespace()
        return self._peek()

    def _peek_or_eof(self) -> int:
        return self._data[self._offset] if self._offset < len(self._data) else -1

    def _peek(self) -> int:
        if self._offset >= len(self._data):
            raise JsonError("unexpected EOF")
        return self._data[self._offset]

    def _unexpected(self, context: str) -> JsonError:
        return JsonError(f"invalid character {_quoted(self._data[self._offset])} {context}")


def _quoted(byte: int) -> str:
    """Format a byte as Go does in error messages. Go treats the byte as a Unicode code point."""
    if byte == ord("'"):
        return "'\\''"
    if byte == ord('"'):
        return "'\"'"
    escaped = {
        7: "\\a",
        8: "\\b",
        12: "\\f",
        10: "\\n",
        13: "\\r",
        9: "\\t",
        11: "\\v",
        ord("\\"): "\\\\",
    }.get(byte)
    if escaped is None:
        character = chr(byte)
        escaped = (
            character
            if character.isprintable()
            else f"\\x{byte:02x}"
            if byte < 0x20
            else f"\\u{byte:04x}"
        )
    return f"'{escaped}'"


def fields(
    pairs: Iterable[tuple[str, Any]], field_names: Iterable[str]
) -> Iterable[tuple[str, str, Any]]:
    """Match an object's members to struct fields case-insensitively, as Go does.

    Yield ``(field, name as written, value)``, where ``field`` is empty for an unknown name.
    """
    table = {name.casefold(): name for name in field_names}
    for name, value in pairs:
        yield table.get(name.casefold(), ""), name, value
