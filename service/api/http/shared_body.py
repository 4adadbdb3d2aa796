"""Lets a Flask hook read a request's body without taking it away from the view.

Our views read ``wsgi.input`` directly, so they would otherwise store only what the hook left over.
"""

import io
from typing import IO, Any


def share_body(environ: dict[str, Any]) -> io.BufferedReader:
    """Return a stream of the body, and make ``wsgi.input`` repeat whatever is read from it."""
    recorder = _Recorder(environ["wsgi.input"])
    environ["wsgi.input"] = io.BufferedReader(_Replay(recorder))
    return io.BufferedReader(recorder)


class _Recorder(io.RawIOBase):
    def __init__(self, source: IO[bytes]) -> None:
        self.source = source
        self.recorded = bytearray()

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        data = self.source.read(len(buffer))
        self.recorded += data
        buffer[: len(data)] = data
        return len(data)


class _Replay(io.RawIOBase):
    def __init__(self, recorder: _Recorder) -> None:
        self._source = recorder.source
        self._recorded = recorder.recorded

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        data = self._recorded[: len(buffer)] or self._source.read(len(buffer))
        del self._recorded[: len(data)]
        buffer[: len(data)] = data
        return len(data)
