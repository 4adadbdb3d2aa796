"""Log formatting and output."""

import io
import json
import logging
import os
import re
import socket
from collections.abc import Iterator

import pytest

from service.process import logs


class Terminal(io.StringIO):
    """A stream that pretends to be a terminal."""

    def isatty(self) -> bool:
        return True


@pytest.fixture(autouse=True)
def _restore() -> Iterator[None]:
    """Restore the root logger after the test."""
    root = logging.getLogger()
    handlers = root.handlers[:]
    level = root.level
    yield
    root.handlers[:] = handlers
    root.setLevel(level)


def test_json_lines_hold_the_documented_keys() -> None:
    """Extra fields can't override the standard keys, and a traceback stays on one line."""
    stream = io.StringIO()
    logs.configure("info", "auto", "n1", stream)
    log = logging.getLogger("service.test")
    log.info("two\nlines %d", 2, extra={"fields": {"term": 3, "node": "other"}})
    log.error("failed", exc_info=RuntimeError("inside"))
    log.debug("not written")
    first, second = (json.loads(line) for line in stream.getvalue().splitlines())
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z", first.pop("ts"))
    assert first == {
        "level": "info",
        "logger": "service.test",
        "msg": "two\nlines 2",
        "node": "n1",
        "term": 3,
    }
    assert "RuntimeError: inside" in second["exception"]


@pytest.mark.parametrize(("form", "stream"), [("auto", Terminal()), ("text", io.StringIO())])
def test_log_is_plain_text_on_a_terminal_or_on_request(form: str, stream: io.StringIO) -> None:
    logs.configure("debug", form, "n1", stream)
    logging.getLogger("a").debug("hello", extra={"fields": {"term": 3}})
    logging.getLogger("a").error("broken", exc_info=ValueError("reason"))
    lines = stream.getvalue().splitlines()
    assert lines[0].endswith("DEBUG   n1 a: hello term=3")
    assert lines[-1] == "ValueError: reason"


def test_configuring_twice_does_not_duplicate_lines() -> None:
    first, second = io.StringIO(), io.StringIO()
    logs.configure("info", "json", "n1", first)
    logs.configure("warning", "json", "n1", second)
    logging.getLogger("a").info("quiet")
    logging.getLogger("a").warning("loud")
    assert first.getvalue() == ""
    assert len(second.getvalue().splitlines()) == 1


def test_changing_the_level_does_not_affect_listeners() -> None:
    stream = io.StringIO()
    heard = []
    logs.configure("info", "json", "n1", stream)
    listener = logs.Listener(lambda record: heard.append(record.getMessage()))
    listener.listen(logging.DEBUG)
    logs.set_level("error")
    logging.getLogger("a").warning("loud")
    assert (heard, stream.getvalue()) == (["loud"], "")
    logging.getLogger("a").debug("quiet")
    assert heard == ["loud", "quiet"]
    logs.set_level("warning")
    listener.listen(0)
    logging.getLogger("a").info("no")
    logging.getLogger("a").warning("yes")
    assert json.loads(stream.getvalue())["msg"] == "yes"


@pytest.mark.timeout(60)
@pytest.mark.parametrize("length", [100, 10_000])
@pytest.mark.parametrize("kind", ["pipe", "pipe of another user", "socket", "terminal"])
def test_blocked_output_drops_lines_and_reports_them(
    monkeypatch: pytest.MonkeyPatch, kind: str, length: int
) -> None:
    if kind == "socket":
        reading, writing = (end.detach() for end in socket.socketpair())
    else:
        reading, writing = os.openpty() if kind == "terminal" else os.pipe()
    with os.fdopen(reading, "rb", buffering=0) as reader, os.fdopen(writing, "w") as stream:
        with monkeypatch.context() as patch:
            if kind == "pipe of another user":
                patch.setattr(os, "open", refuse)
            logs.configure("info", "json", "n1", stream)
        assert isinstance(logging.getLogger().handlers[-1], logs.DroppingHandler)
        log = logging.getLogger("a")
        data = b""
        while logs.dropped_lines() < 3:
            log.info("x" * length)
        assert os.get_blocking(writing)
        os.set_blocking(reading, False)
        while not (b"more" in data and data.endswith(b"\n")):
            data += reader.read(1 << 20) or b""
            log.info("more")
        dropped = logs.dropped_lines()
        logging.getLogger().handlers[-1].close()
    texts = [json.loads(line)["msg"] for line in data.splitlines()]
    notices = [text for text in texts if "log lines were dropped" in text]
    # A terminal can free some buffer space between two drops, which splits the notice in two.
    assert 3 <= sum(int(notice.split()[0]) for notice in notices) <= dropped


def refuse(*_: object) -> int:
    """Simulate a permission error."""
    raise PermissionError


def test_closed_output_causes_no_traceback(capsys: pytest.CaptureFixture[str]) -> None:
    reading, writing = os.pipe()
    with os.fdopen(writing, "w") as stream:
        logs.configure("info", "json", "n1", stream)
        os.close(reading)
        logging.getLogger("a").info("lost")
        assert (logs.dropped_lines(), capsys.readouterr().err) == (1, "")
        logging.getLogger().handlers[-1].close()


def test_field_values_cannot_forge_text_log_lines() -> None:
    """The access log includes token descriptions, which users choose."""
    stream = io.StringIO()
    logs.configure("info", "text", "n1", stream)
    logging.getLogger("a").info("read", extra={"fields": {"identity": "ci\nINFO key=x"}})
    [line] = stream.getvalue().splitlines()
    assert line.endswith(r'read identity="ci\nINFO key=x"')
