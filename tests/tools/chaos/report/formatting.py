"""Time and number formatting for reports."""


def clock(seconds: float, digits: int = 0) -> str:
    """Format elapsed time as m:ss, with optional decimal places."""
    whole, fraction = divmod(int(round(seconds * 10**digits, 6)), 10**digits)
    return f"{whole // 60}:{whole % 60:02}" + (f".{fraction:0{digits}}" if digits else "")


def count(number: int, noun: str) -> str:
    """Return a number with its noun, such as ``1 fault`` or ``1,200 faults``."""
    return f"{number:,} {noun}{'' if number == 1 else 's'}"


def duration(seconds: float) -> str:
    """Format a duration with a nonbreaking space before the unit."""
    return f"{seconds:.1f}\N{NO-BREAK SPACE}s"
