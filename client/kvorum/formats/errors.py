"""The errors of import and export."""

from kvorum.errors import KvorumError


class ImportInvalid(KvorumError):
    """A file can't be imported. The text names the file and the position of the problem."""


class ExportInvalid(KvorumError):
    """The chosen format can't represent a key, or the target can't be written. The text names the
    key or the path.
    """
