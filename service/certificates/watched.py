"""Loads the files of a certificate again when they change, unless the new files don't work.

The agent and the web workers use this module, so they accept and refuse the same files.
"""

from collections.abc import Callable
from typing import Generic, TypeVar

from service.certificates.checks import CertificateUnusable, Period, check, problem_of
from service.certificates.files import Files
from service.process.file_versions import versions

_Loaded = TypeVar("_Loaded")


class Watched(Generic[_Loaded]):
    """Reloads a certificate when its files change. Call :meth:`look` at the start, and regularly.

    :param load: reads the files. It raises OSError if it can't.
    :ivar periods: the validity periods of the certificates in use; empty before the first load.
    :ivar refusal: the reason why the present files are not in use; empty if they are in use.
    """

    def __init__(self, files: Files, load: Callable[[Files], _Loaded]) -> None:
        self.periods: list[Period] = []
        self.refusal = ""
        self._files = files
        self._load = load
        self._seen: object = None

    def look(self) -> _Loaded | None:
        """Load the certificate files if they have changed and are usable.

        A certificate that has expired or is not valid yet is loaded only if the process has no
        valid one. So a node with a wrong clock starts, and works as soon as its clock is correct.

        :returns: the result of ``load``; None if the process keeps its current certificate.
        """
        seen = versions(self._files.paths)
        if seen == self._seen:
            self.refusal = ""
            return None
        try:
            periods = check(self._files)
            loaded = self._load(self._files)
        except CertificateUnusable as error:
            self.refusal = str(error)
            return None
        except OSError as error:
            self.refusal = f"{self._files.certificate} can't be loaded ({error}); install it again"
            return None
        is_working = bool(self.periods) and not problem_of(self.periods)
        self.refusal = problem_of(periods) if is_working else ""
        # Files that have changed since the check may be bad.
        if self.refusal or (is_working and seen != versions(self._files.paths)):
            return None
        self._seen = seen
        self.periods = periods
        return loaded

    def warnings(self) -> list[str]:
        """The warnings about files that could not be loaded, and about each certificate that
        expires soon or is invalid.
        """
        kept = [f"the node keeps its present certificate: {self.refusal}"] if self.refusal else []
        return kept + [text for period in self.periods if (text := period.warning())]
