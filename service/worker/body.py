"""Reads the body of a request. This module finds the end of the body, and provides the body as a
stream for the application.

A decoder takes the data from the client and returns the part that belongs to the body. The
remaining data belong to the next request.
"""

import io
import re
from collections.abc import Callable
from http import HTTPStatus
from typing import Protocol

from service.worker.parser import Fields, Refused, check_trailers

PIECE_BYTES = 32 * 1024
SIZE_LINE_BYTES_MAX = 8190
SIZE_DIGITS_MAX = 16
TRAILERS_BYTES_MAX = 16 * 1024
NO_ROOM = "The node has no room for this request at the moment. Send fewer long requests at once."

_TOKEN = rb"[!#$%&'*+\-.^_`|~0-9A-Za-z]+"
_QUOTED = rb'"(?:[\t !#-\[\]-~\x80-\xff]|\\[\t -~\x80-\xff])*"'
_SIZE_LINE = re.compile(
    rb"([0-9A-Fa-f]+)(?:[ \t]*;[ \t]*"
    + _TOKEN
    + rb"(?:[ \t]*=[ \t]*(?:"
    + _TOKEN
    + rb"|"
    + _QUOTED
    + rb"))?)*"
)
_BARE_LF = re.compile(rb"(?<!\r)\n")


class BodyBroken(OSError):
    """An HTTP body is incomplete or malformed.

    The server raises this error while the application reads such a request body. The application
    can raise it in the middle of a response, to make the server close the connection.
    """

    status = HTTPStatus.BAD_REQUEST


class NoRoom(BodyBroken):
    """The body can't be read, because the worker's buffers are full."""

    status = HTTPStatus.TOO_MANY_REQUESTS

    def __init__(self) -> None:
        super().__init__(NO_ROOM)


class Decoder(Protocol):
    """Extracts a request body from the bytes of a connection, and detects where the body ends.

    :ivar done: whether the end was found.
    :ivar rest: the data after the end.
    :ivar must_be_whole: if True, an incomplete body is an error. If False, the application receives
        the incomplete body.
    """

    done: bool
    rest: bytes
    must_be_whole: bool

    def feed(self, data: bytes) -> bytes:
        """Decode the next data from the client, and return the part that belongs to the body.

        :raises Refused: when the body is malformed.
        """


class LengthDecoder:
    """Decodes a body with a known length."""

    must_be_whole = False

    def __init__(self, length: int) -> None:
        self.done = length == 0
        self.rest = b""
        self._left = length

    def feed(self, data: bytes) -> bytes:
        """Return the data up to the end of the body."""
        if len(data) < self._left:
            self._left -= len(data)
            return data
        taken, self.rest = data[: self._left], data[self._left :]
        self._left = 0
        self.done = True
        return taken


class ChunkedDecoder:
    """Decodes a body that is sent in chunks (RFC 9112, section 7.1)."""

    must_be_whole = True

    def __init__(self) -> None:
        self.done = False
        self.rest = b""
        self._undecided = b""
        self._left = 0
        self._step: Callable[[bytes, int, list[bytes]], int] = self._size

    def feed(self, data: bytes) -> bytes:
        """Return the content of the chunks, without their sizes, extensions and trailers."""
        if self._undecided:
            data = self._undecided + data
        pieces: list[bytes] = []
        position = 0
        while not self.done:
            ahead = self._step(data, position, pieces)
            if ahead < 0:
                break
            position = ahead
        self._undecided, self.rest = (b"", data[position:]) if self.done else (data[position:], b"")
        return b"".join(pieces)

    # Each method takes the data, the position, and the list of the body's pieces. It returns the
    # next position, or -1 to wait for more data.

    def _size(self, data: bytes, position: int, _pieces: list[bytes]) -> int:
        end = data.find(b"\r\n", position)
        if (len(data) if end < 0 else end) - position > SIZE_LINE_BYTES_MAX:
            raise Refused(HTTPStatus.BAD_REQUEST, "the size line of a chunk is too long")
        if end < 0:
            if _BARE_LF.search(data, position):
                raise Refused(
                    HTTPStatus.BAD_REQUEST,
                    "the size line of a chunk ends without a carriage return",
                )
            return -1
        matched = _SIZE_LINE.fullmatch(data, position, end)
        if not matched or len(matched[1]) > SIZE_DIGITS_MAX:
            raise Refused(
                HTTPStatus.BAD_REQUEST, "the size of a chunk is not a valid hexadecimal number"
            )
        self._left = int(matched[1], 16)
        self._step = self._data if self._left else self._trailers
        return end + 2

    def _data(self, data: bytes, position: int, pieces: list[bytes]) -> int:
        piece = data[position : position + self._left]
        if not piece:
            return -1
        pieces.append(piece)
        self._left -= len(piece)
        if not self._left:
            self._step = self._data_end
        return position + len(piece)

    def _data_end(self, data: bytes, position: int, _pieces: list[bytes]) -> int:
        end = data[position : position + 2]
        if not b"\r\n".startswith(end):
            raise Refused(
                HTTPStatus.BAD_REQUEST, "a chunk contains more bytes than its size line says"
            )
        if len(end) < 2:
            return -1
        self._step = self._size
        return position + 2

    def _trailers(self, data: bytes, position: int, _pieces: list[bytes]) -> int:
        if data.startswith(b"\r\n", position):
            self.done = True
            return position + 2
        end = data.find(b"\r\n\r\n", position)
        if (len(data) if end < 0 else end) - position > TRAILERS_BYTES_MAX:
            raise Refused(
                HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE,
                "the trailers after the body are too long",
            )
        if end < 0:
            if _BARE_LF.search(data, position):
                raise Refused(HTTPStatus.BAD_REQUEST, "a trailer ends without a carriage return")
            return -1
        check_trailers(data[position:end])
        self.done = True
        return end + 4


def decoder(fields: Fields) -> Decoder:
    """Return a decoder for a chunked or a fixed-length request body, as the headers require."""
    return ChunkedDecoder() if fields.chunked else LengthDecoder(fields.length or 0)


class Body(io.RawIOBase):
    """Lets the application read a body that has not arrived completely.

    :param begun: the part of the body that has already been decoded.
    :param receive: returns the next data from the client, or empty bytes at the end.
    :param reserve: reserves the given number of additional bytes of memory before a large read.
        Both ``reserve`` and ``receive`` can raise :class:`NoRoom`.
    :ivar failed: whether the body can't be read to its end. In this case, it is unknown where the
        next request begins.
    """

    def __init__(
        self,
        decoder: Decoder,
        begun: bytes,
        receive: Callable[[], bytes],
        reserve: Callable[[int], None],
    ) -> None:
        super().__init__()
        self.failed = False
        self.reserve = reserve
        self._decoder = decoder
        self._decoded = memoryview(begun)
        self._receive = receive

    @property
    def rest(self) -> bytes:
        """The data that follow the body. Empty until the end of the body was found."""
        return self._decoder.rest

    def stream(self) -> io.BufferedReader:
        """Return the request body as a buffered file object, for ``wsgi.input``."""
        return _Stream(self)

    def readable(self) -> bool:
        """Return True, to tell :mod:`io` that this stream supports reading."""
        return True

    def readinto(self, target: memoryview) -> int:  # type: ignore[override]  # io passes any writable buffer
        """Copy the next data of the body into a buffer. Return the number of copied bytes, which is
        0 at the end of the body.
        """
        while not self._decoded:
            if self._decoder.done or (self.failed and not self._decoder.must_be_whole):
                return 0
            self._decoded = memoryview(self._next())
        count = min(len(target), len(self._decoded))
        target[:count] = self._decoded[:count]
        self._decoded = self._decoded[count:]
        return count

    def discard(self) -> bool:
        """Read and discard the rest of the body.

        :returns: whether the end of the body was reached.
        """
        self._decoded = memoryview(b"")
        try:
            while not (self._decoder.done or self.failed):
                self._next()
        except BodyBroken:
            return False
        return not self.failed

    def _next(self) -> bytes:
        if self.failed:
            raise BodyBroken("the request's body can't be read")
        self.failed = True  # unless data arrive
        data = self._receive()
        self.failed = not data
        if not data:
            if self._decoder.must_be_whole:
                raise BodyBroken("the request's body ended early")
            return b""
        try:
            return self._decoder.feed(data)
        except Refused as refused:
            self.failed = True
            raise BodyBroken(f"the request's body is malformed: {refused}") from refused


class _Stream(io.BufferedReader):
    """A request body as a file object. Before a ``read(size)``, it makes sure that ``size`` bytes
    are reserved in the worker's memory budget.
    """

    def __init__(self, body: Body) -> None:
        super().__init__(body, PIECE_BYTES)
        self._body = body
        self._reserved = 0

    def read(self, size: int | None = -1, /) -> bytes:
        if size is not None and size > self._reserved:
            try:
                self._body.reserve(size - self._reserved)
            except NoRoom:
                self._body.failed = True
                raise
            self._reserved = size
        return super().read(size)
