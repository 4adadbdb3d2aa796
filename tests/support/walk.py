"""Follows a request through the code: the files that it enters, and the moves between them."""

import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import FrameType

TOP = Path(__file__).resolve().parents[2]
PRODUCT = ("service/", "client/", "raft/")
NOT_SHIPPED = ("raft/testing/",)


class Walk:
    """Where a request went.

    :ivar files: each file that it entered, in the order of the first visit.
    :ivar moves: how often it went from one file to another.
    """

    def __init__(self) -> None:
        self.files: list[str] = []
        self.moves = 0
        self._last = ""

    def enter(self, frame: FrameType, event: str, _argument: object) -> None:
        """See :func:`sys.setprofile`."""
        if event != "call":
            return
        name = frame.f_code.co_filename.removeprefix(f"{TOP}/")
        if not name.startswith(PRODUCT) or name.startswith(NOT_SHIPPED):
            return
        self.moves += name != self._last
        self._last = name
        if name not in self.files:
            self.files.append(name)


@contextmanager
def followed() -> Iterator[Walk]:
    """Follow everything that happens in this thread, and in threads that start meanwhile."""
    walk = Walk()
    threading.setprofile(walk.enter)
    sys.setprofile(walk.enter)
    try:
        yield walk
    finally:
        sys.setprofile(None)
        threading.setprofile(None)


def unnamed(files: list[str], page: str) -> list[str]:
    """The files that a page does not name."""
    text = (TOP / page).read_text(encoding="utf-8")
    return [name for name in files if name not in text]
