"""The errors of import and export."""

from kvorum.errors import KvorumError


class ImportInvalid(KvorumError):
    """A file can't be imported. The text names the file and the position of the problem."""


class ExportInvalid(KvorumError, ValueError):
    """The chosen format can't represent a key, or the target can't be written. The text names the
    key or the path.

    :ivar problem: what is wrong.
    :ivar advice: which option of ``kvorum kv export`` helps; may be empty.
    """

    def __init__(self, problem: str, advice: str = "") -> None:
        super().__init__(f"{problem}; {advice}" if advice else problem)
        self.problem = problem
        self.advice = advice
