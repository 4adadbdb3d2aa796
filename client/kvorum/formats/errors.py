"""Exceptions for importing and exporting keys."""

from kvorum.errors import KvorumError


class ImportInvalid(KvorumError):
    """A file can't be imported. The message includes the file name and the error's location."""


class ExportInvalid(KvorumError, ValueError):
    """A key can't be represented in the export format, or the destination isn't writable.

    :ivar problem: the error, including the key or path.
    :param advice: an optional hint about which ``kvorum kv export`` option to use.
    """

    def __init__(self, problem: str, advice: str = "") -> None:
        super().__init__(f"{problem}; {advice}" if advice else problem)
        self.problem = problem
