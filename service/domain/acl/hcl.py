"""A parser for ACL policies written in HCL version 1 or JSON.

No existing library interprets policies the way Consul does. pyhcl accepts policies that Consul
rejects, and lets a later ``write`` override a ``deny``. python-hcl2 implements version 2, so it
rejects some valid rules, such as ``"key" "a" {…}`` and ``"policy" = "read"``.

Error messages match Consul's, including the line and column.
"""

import json
from typing import Any, NamedTuple

from service.domain.acl.scanner import (
    BOOL,
    EOF,
    FLOAT,
    HEREDOC,
    IDENT,
    NUMBER,
    STRING,
    Scanner,
    Token,
)

DEPTH_MAX = 32
NO_POSITION = "-"
_LITERALS = (NUMBER, FLOAT, BOOL, STRING, HEREDOC)


class HclError(Exception):
    """A syntax or type error in a policy. The message includes its position."""


class Literal(NamedTuple):
    """A parsed HCL value that is a number, a string or a boolean."""

    kind: str
    value: str
    position: str


class Items(NamedTuple):
    """A parsed HCL object: the items between a pair of braces."""

    items: list["Item"]
    position: str


class Values(NamedTuple):
    """A parsed HCL list: the values between a pair of square brackets."""

    values: list["Value"]
    position: str


Value = Literal | Items | Values


class Item(NamedTuple):
    """An object member. Multiple keys, as in ``a b {…}``, are shorthand for ``a { b {…} }``."""

    keys: list[str]
    value: Value


class _EndOfInput(Exception):
    """Raised when the input ends before the next item is complete."""


def parse(text: str) -> list[Item]:
    """Parse a policy as JSON if it starts with a brace, and as HCL otherwise.

    :raises HclError: if the syntax is invalid.
    """
    if text.lstrip().startswith("{"):
        return _parse_json(text)
    parser = _Parser(text)
    try:
        items = parser.items(inside=False)
    except HclError as error:
        raise HclError(parser.last_error or str(error)) from None
    if parser.last_error:
        raise HclError(parser.last_error)
    return items


class _Parser:
    def __init__(self, text: str) -> None:
        self._scanner = Scanner(text)
        self._token = Token(EOF, "", "", "")
        self._pushed_back = False
        self._depth = 0

    @property
    def last_error(self) -> str:
        return self._scanner.last_error

    def items(self, *, inside: bool) -> list[Item]:
        """Parse items up to the end of the input or, if ``inside`` an object, a closing brace."""
        parsed: list[Item] = []
        while not (inside and self._peek().kind == "RBRACE"):
            try:
                parsed.append(self._item())
            except _EndOfInput:
                break
            if self._peek().kind == "COMMA":
                self._next()
        return parsed

    def _item(self) -> Item:
        keys = self._keys()
        token = self._token
        if token.kind == "ASSIGN":
            return Item([key.value for key in keys], self._value())
        if token.kind == "LBRACE":
            return Item([key.value for key in keys], self._object())
        key_text = " ".join(key.text for key in keys)
        raise _syntax_error(
            token, f"key '{key_text}' expected start of object ('{{') or assignment ('=')"
        )

    def _keys(self) -> list[Token]:
        """Parse an item's keys, leaving ``_token`` at the token after them."""
        keys: list[Token] = []
        while True:
            token = self._next()
            if token.kind in (IDENT, STRING):
                keys.append(token)
            elif token.kind == "ASSIGN":
                if len(keys) > 1:
                    raise _syntax_error(token, "nested object expected: LBRACE got: ASSIGN")
                if not keys:
                    raise _syntax_error(token, "no object keys found!")
                return keys
            elif token.kind == "LBRACE" and not keys:
                raise _syntax_error(token, "expected: IDENT | STRING got: LBRACE")
            elif token.kind == EOF and not keys:
                raise _EndOfInput
            elif token.kind in {"LBRACE", EOF} or (token.kind == "RBRACE" and keys):
                return keys
            else:
                raise _syntax_error(
                    token, f"expected: IDENT | STRING | ASSIGN | LBRACE got: {token.kind}"
                )

    def _value(self) -> Value:
        token = self._next()
        if token.kind in _LITERALS:
            return Literal(token.kind, token.value, token.position)
        if token.kind == "LBRACE":
            return self._object()
        if token.kind == "LBRACK":
            return self._list(token)
        if token.kind == EOF:
            raise _EndOfInput
        raise _syntax_error(token, f"Unknown token: {token.position} {token.kind} {token.text}")

    def _object(self) -> Items:
        opening = self._token
        self._descend(opening)
        parsed = self.items(inside=True)
        token = self._next()
        if token.kind != "RBRACE":
            raise _syntax_error(token, f"object expected closing RBRACE got: {token.kind}")
        self._depth -= 1
        return Items(parsed, opening.position)

    def _list(self, opening: Token) -> Values:
        self._descend(opening)
        values: list[Value] = []
        needs_comma = False
        while (token := self._next()).kind != "RBRACK":
            if token.kind == "COMMA" and needs_comma:
                needs_comma = False
            elif needs_comma:
                raise _syntax_error(
                    token, f"error parsing list, expected comma or list end, got: {token.kind}"
                )
            elif token.kind in (*_LITERALS, "LBRACE", "LBRACK"):
                self._pushed_back = True
                values.append(self._value())
                needs_comma = True
            else:
                raise _syntax_error(token, f"unexpected token while parsing list: {token.kind}")
        self._depth -= 1
        return Values(values, opening.position)

    def _descend(self, token: Token) -> None:
        self._depth += 1
        if self._depth > DEPTH_MAX:
            raise _syntax_error(
                token, f"objects and lists are nested more than {DEPTH_MAX} levels deep"
            )

    def _peek(self) -> Token:
        token = self._next()
        self._pushed_back = True
        return token

    def _next(self) -> Token:
        if not self._pushed_back:
            self._token = self._scanner.next()
        self._pushed_back = False
        return self._token


def _syntax_error(token: Token, problem: str) -> HclError:
    return HclError(f"At {token.position}: {problem}")


class _Pairs(list[tuple[str, Any]]):
    """A JSON object as a list of pairs, which preserves duplicate names."""


def _parse_json(text: str) -> list[Item]:
    """Parse a JSON policy.

    Truncated JSON is rejected. Consul accepts it, but the resulting policy grants nothing.
    """
    try:
        parsed, _ = json.JSONDecoder(
            object_pairs_hook=_Pairs,
            parse_int=_number,
            parse_float=_float,
            parse_constant=_float,
        ).raw_decode(text.lstrip())
    except ValueError as error:
        raise HclError(str(error)) from None
    except RecursionError:
        raise HclError(f"objects and lists are nested more than {DEPTH_MAX} levels deep") from None
    value = _from_json(parsed, 0)
    return value.items if isinstance(value, Items) else []


def _number(text: str) -> Literal:
    return Literal(NUMBER, text, NO_POSITION)


def _float(text: str) -> Literal:
    return Literal(FLOAT, text, NO_POSITION)


def _from_json(parsed: Any, depth: int) -> Value:
    if depth > DEPTH_MAX:
        raise HclError(f"objects and lists are nested more than {DEPTH_MAX} levels deep")
    if isinstance(parsed, _Pairs):
        return Items(
            [Item([name], _from_json(value, depth + 1)) for name, value in parsed], NO_POSITION
        )
    if isinstance(parsed, Literal):
        return parsed
    if isinstance(parsed, list):
        return Values([_from_json(value, depth + 1) for value in parsed], NO_POSITION)
    if parsed is None:
        return Literal(STRING, "", NO_POSITION)
    return (
        Literal(BOOL, str(parsed).lower(), NO_POSITION)
        if isinstance(parsed, bool)
        else Literal(STRING, parsed, NO_POSITION)
    )
