"""A lexer for HCL version 1, the language of Consul's ACL rules.

Error messages match Consul's, including the line and column. On an invalid token, the scanner
records the error and continues. The parser reports the last such error in preference to any syntax
error of its own.
"""

import re
from bisect import bisect_right
from typing import NamedTuple

EOF = "EOF"
IDENT = "IDENT"
STRING = "STRING"
HEREDOC = "HEREDOC"
NUMBER = "NUMBER"
FLOAT = "FLOAT"
BOOL = "BOOL"
_PUNCTUATION = {
    "[": "LBRACK",
    "]": "RBRACK",
    "{": "LBRACE",
    "}": "RBRACE",
    ",": "COMMA",
    "=": "ASSIGN",
    "+": "ADD",
    "-": "SUB",
    ".": "PERIOD",
}
_WORD = re.compile(r"(?:[^\W\d]|_)(?:\w|[-.])*")
_NUMBER = re.compile(
    r"-?(?:0[xX][0-9a-fA-F]+|[0-9]+(?P<part>\.[0-9]+)?(?P<power>[eE][-+]?[0-9]+)?)"
)
_HEREDOC = re.compile(r"<<(-?)([^\W_]\w*)\r?\n")
_ESCAPE = re.compile(
    r'\\(?:([abfnrtv\\"])|x([0-9a-fA-F]{2})|u([0-9a-fA-F]{4})|U([0-9a-fA-F]{8})|([0-7]{3}))'
)
_PLAIN_ESCAPES = {
    "a": "\a",
    "b": "\b",
    "f": "\f",
    "n": "\n",
    "r": "\r",
    "t": "\t",
    "v": "\v",
    "\\": "\\",
    '"': '"',
}
_SPACE = " \t\n\r"


class Token(NamedTuple):
    """A lexical token. ``position`` has the form ``line:column``."""

    kind: str
    text: str
    value: str
    position: str


class Scanner:
    """A tokenizer for one policy.

    :ivar last_error: the error for the most recent invalid token, or empty if there was none.
    """

    def __init__(self, text: str) -> None:
        self.last_error = ""
        self._text = text
        self._line_starts = [0, *(end.end() for end in re.finditer("\n", text))]
        self._offset = 0
        self._columns_past_end = 0

    def next(self) -> Token:
        """Return the next token.

        At the end of the input, each call returns EOF with a column one higher than the last.
        """
        self._skip()
        offset = self._offset
        if offset >= len(self._text):
            self._columns_past_end += 1
            return Token(EOF, "", "", self._position(offset, self._columns_past_end - 1))
        first = self._text[offset]
        if word := _WORD.match(self._text, offset):
            self._offset = word.end()
            if self._offset == len(self._text):
                self._columns_past_end = 1
            return self._token(BOOL if word[0] in {"true", "false"} else IDENT, offset, word[0])
        if number := _NUMBER.match(self._text, offset):
            self._offset = number.end()
            return self._token(
                FLOAT if number["part"] or number["power"] else NUMBER, offset, number[0]
            )
        if first == '"':
            return self._string()
        if first == "<":
            return self._heredoc()
        self._offset += 1
        if first not in _PUNCTUATION:
            self._record_error(
                "unexpected null character (0x00)" if first == "\0" else "illegal char", offset
            )
        return self._token(_PUNCTUATION.get(first, "ILLEGAL"), offset, first)

    def _token(self, kind: str, offset: int, value: str) -> Token:
        return Token(kind, self._text[offset : self._offset], value, self._position(offset))

    def _skip(self) -> None:
        """Skip spaces and comments."""
        text = self._text
        while self._offset < len(text):
            if text[self._offset] in _SPACE:
                self._offset += 1
            elif text[self._offset] == "#" or text.startswith("//", self._offset):
                end = text.find("\n", self._offset)
                self._offset = end if end >= 0 else len(text)
            elif text.startswith("/*", self._offset):
                end = text.find("*/", self._offset + 2)
                self._offset = end + 2 if end >= 0 else len(text)
                if end < 0:
                    self._record_error("comment not terminated", self._offset)
            else:
                return

    def _string(self) -> Token:
        """Scan a quoted string. Quotes and newlines have no special meaning inside ``${…}``."""
        start = self._offset
        depth = 0
        parts = [""]
        self._offset += 1
        while True:
            character = self._text[self._offset : self._offset + 1]
            if not character or (character == "\n" and not depth):
                self._record_error("literal not terminated", self._offset)
                self._offset += len(character)
                break
            if character == "\\":
                parts.append(self._escape())
                continue
            self._offset += 1
            if character == '"' and not depth:
                break
            if character == "{" and (depth or self._text[self._offset - 2] == "$"):
                depth += 1
            elif character == "}" and depth:
                depth -= 1
            parts.append(character)
        return self._token(STRING, start, "".join(parts))

    def _escape(self) -> str:
        match = _ESCAPE.match(self._text, self._offset)
        if match is None:
            end = self._offset + 1
            while end < len(self._text) and self._text[end] in "xuU0123456789abcdefABCDEF":
                end += 1
            self._record_error("illegal char escape", end)
            self._offset += 2
            return ""
        self._offset = match.end()
        plain, *hex_groups, octal = match.groups()
        if plain:
            return _PLAIN_ESCAPES[plain]
        code = int(octal, 8) if octal else int(next(filter(None, hex_groups)), 16)
        # Surrogates can't be encoded, except for U+DC80 to U+DCFF, which stand for raw bytes.
        is_invalid = code > 0x10FFFF or 0xD800 <= code < 0xDC80 or 0xDCFF < code <= 0xDFFF
        return "\ufffd" if is_invalid else chr(code)

    def _heredoc(self) -> Token:
        start = self._offset
        match = _HEREDOC.match(self._text, start)
        if match is None:
            self._record_error(
                "heredoc expected second '<', didn't see it"
                if not self._text.startswith("<<", start)
                else "invalid characters in heredoc anchor",
                start + 1,
            )
            self._offset = len(self._text)
            return self._token(HEREDOC, start, "")
        lines: list[str] = []
        offset = match.end()
        while offset < len(self._text):
            end = self._text.find("\n", offset)
            line = self._text[offset : end if end >= 0 else len(self._text)]
            offset = end if end >= 0 else len(self._text)
            if line.strip(" \t\r") == match[2] and (match[1] or line.rstrip("\r") == match[2]):
                self._offset = offset
                return self._token(HEREDOC, start, _dedent(lines) if match[1] else "".join(lines))
            lines.append(line + "\n")
            offset += 1
        self._offset = len(self._text)
        self._record_error("heredoc not terminated", self._offset)
        return self._token(HEREDOC, start, "")

    def _record_error(self, problem: str, offset: int) -> None:
        self.last_error = f"At {self._position(offset)}: {problem}"

    def _position(self, offset: int, extra_columns: int = 0) -> str:
        """Format an offset as a 1-based ``line:column``."""
        line = bisect_right(self._line_starts, offset)
        return f"{line}:{offset - self._line_starts[line - 1] + 1 + extra_columns}"


def _dedent(lines: list[str]) -> str:
    """Join lines, removing their common indentation."""
    indents = [len(line) - len(line.lstrip(" \t")) for line in lines]
    common_indent = min(indents, default=0)
    return "".join(line[common_indent:] for line in lines)
