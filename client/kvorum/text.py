"""Checks text, makes it safe to show, and words counts."""


def is_utf8(text: str) -> bool:
    """Whether a text can be encoded as UTF-8. A text with invalid bytes (surrogates) can't."""
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True


def counted(count: int, noun: str, plural: str = "") -> str:
    """A number with its noun, such as "1 key" or "1,200 keys". ``plural`` is an irregular form."""
    return f"{count:,} {noun if count == 1 else plural or noun + 's'}"


def escaped(text: str) -> str:
    """Escape control characters, such as line breaks, and invalid bytes. The text then fits on one
    line.
    """
    return "".join(
        character if character.isprintable() else _escape(character) for character in text
    )


def _escape(character: str) -> str:
    return character.encode("unicode_escape", "surrogatepass").decode("ascii")
