"""String helpers for validation, escaping, and pluralization."""

from collections.abc import Collection


def is_utf8(text: str) -> bool:
    """Return whether a string can be encoded as UTF-8, meaning that it has no surrogates."""
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True


def common_prefix(strings: Collection[str]) -> str:
    """Return the longest prefix that all of the strings share, or "" if there are no strings."""
    # Python 3.15 deprecates os.path.commonprefix, and commonpath only compares whole segments.
    first, last = min(strings, default=""), max(strings, default="")
    for position, character in enumerate(first):
        if character != last[position]:
            return first[:position]
    return first


def counted(count: int, noun: str, plural: str = "") -> str:
    """Format a count, such as "1 key" or "1,200 keys". Pass ``plural`` for irregular nouns."""
    return f"{count:,} {noun if count == 1 else plural or noun + 's'}"


def format_names(names: Collection[str], limit: int = 10) -> str:
    """Format a sorted list of quoted names, truncating it with a count of the rest."""
    shown = ", ".join(map(repr, sorted(names)[:limit]))
    return shown + (f" and {len(names) - limit} more" if len(names) > limit else "")


def escaped(text: str) -> str:
    """Escape control characters and invalid bytes, so that a string prints safely on one line."""
    return "".join(
        character if character.isprintable() else _escape(character) for character in text
    )


def _escape(character: str) -> str:
    return character.encode("unicode_escape", "surrogatepass").decode("ascii")
