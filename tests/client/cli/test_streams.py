"""The CLI never acts on part of its input, or succeeds with part of its output.

These tests run each command as a real process, with and without ``PYTHONUNBUFFERED``.
"""

import json
import os
import random
import resource
import select
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from io import BytesIO, FileIO
from pathlib import Path
from typing import Any

import pytest
from pyrage.x25519 import Identity

from kvorum.snapshots.container import Writer
from service.domain.entries import Row
from service.features.backup import consul_records
from tests.client.cli.test_apply import rollout
from tests.support.polling import WAIT_TIMEOUT_SECONDS, wait_until

pytestmark = pytest.mark.gate

Process = subprocess.Popen[bytes]
Start = Callable[..., Process]
Pipe = tuple[FileIO, FileIO]
VALUE = random.Random(1).randbytes(400_000)
"""A value that doesn't fit in a pipe or a socket's buffer, even if it's compressed."""
VARIABLES = b"A=1\nB=2\nC=3\nD=4\n"
LARGE_OUTPUTS = ["kv get app/big", "kv get app/big -o json", "kv export app/", "snapshot save -"]
SAVE_ENCRYPTED = "snapshot save - --key-file key"
SIGN_IN = """
from kvorum.cli.access.browser import CallbackServer
with CallbackServer(0) as server:
    print(server.fetch_code("https://example.test/", "s", open_browser=False))
"""


@pytest.fixture(autouse=True)
def _data(node: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Give the node small keys, a large one, and a snapshot, and create an encryption key."""
    for number in range(900):
        node.store(f"small/{number}", b"x" * 500)
    node.store("app/big", VALUE)
    writer = Writer(BytesIO())
    writer.write(consul_records.pack_header(9, ""))
    writer.write(consul_records.pack_key(Row(b"app/big", VALUE, 0, 0, None, 4, 4)))
    node.snapshot = b"".join(writer.finish(9, 2, 0))
    monkeypatch.chdir(tmp_path)
    Path("key").write_text(str(Identity.generate()))


@pytest.fixture(params=["", "1"], ids=["buffered", "unbuffered"])
def start(request: pytest.FixtureRequest, node: Any) -> Iterator[Start]:
    """Return a function that starts a command line, with any of ``Popen``'s options."""
    environ = {"PYTHONUNBUFFERED": request.param, "KVORUM_HTTP_ADDR": node.address}
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}

    def start_command(line: str, **options: Any) -> Process:
        argv = [sys.executable, "-m", "kvorum", *line.split()]
        process = subprocess.Popen(argv, env=os.environ | environ, **streams | options)
        cleanup.enter_context(process)
        cleanup.callback(process.kill)
        return process

    with ExitStack() as cleanup:
        yield start_command


@pytest.fixture
def pipe() -> Iterator[Pipe]:
    """The reading and writing ends of a pipe."""
    read_fd, write_fd = os.pipe()
    with FileIO(read_fd) as reader, FileIO(write_fd, "w") as writer:
        yield reader, writer


def finish(process: Process) -> tuple[int, list[str]]:
    """Wait for a command, and return its exit code and messages, apart from progress reports."""
    _out, err = process.communicate(timeout=WAIT_TIMEOUT_SECONDS)
    lines = [line for line in err.decode().splitlines() if not line.endswith(" seconds")]
    return process.returncode, lines


def wait_until_stalled(process: Process, *, reading: Any = None, writing: Any = None) -> None:
    """Wait until a command has exited, or is asleep after emptying or filling the given stream."""

    def is_stalled() -> bool:
        if process.poll() is not None:
            return True
        ready = select.select([reading] if reading else [], [writing] if writing else [], [], 0)
        threads = Path(f"/proc/{process.pid}/task").glob("*/status")
        return not any(ready) and all("S (sleeping)" in path.read_text() for path in threads)

    wait_until(is_stalled, "the command waits for its stream", ignore=(OSError,))


def feed_in_two_parts(start: Start, line: str, pipe: Pipe, data: bytes) -> None:
    """Run a command whose nonblocking stdin runs dry after eight bytes, and expect success."""
    reader, writer = pipe
    os.set_blocking(reader.fileno(), False)
    writer.write(data[:8])
    process = start(line, stdin=reader)
    wait_until_stalled(process, reading=reader)
    assert process.poll() is None, finish(process)
    assert not os.get_blocking(reader.fileno())
    reader.close()
    writer.write(data[8:])
    writer.close()
    code, messages = finish(process)
    assert code == 0, messages


# -- input --


def test_put_waits_for_the_whole_value(node: Any, start: Start, pipe: Pipe) -> None:
    feed_in_two_parts(start, "kv put k -", pipe, VALUE)
    assert node.data[b"k"].value == VALUE


def test_import_waits_for_all_keys(node: Any, start: Start, pipe: Pipe) -> None:
    feed_in_two_parts(start, "kv import - --format env --prefix env/", pipe, VARIABLES)
    assert set(node.data) >= {b"env/A", b"env/B", b"env/C", b"env/D"}


def test_apply_waits_for_all_keys_before_it_prunes(node: Any, start: Start, pipe: Pipe) -> None:
    node.documents["/v1/rollouts"] = rollout(
        "done", Index=7, Keys=[], Warnings=[], Deadlines=[], Withdraws=[], Active=[]
    )
    feed_in_two_parts(start, "apply - --format env --prefix env/ --prune --yes", pipe, VARIABLES)
    plan = node.bodies[[method for method, _path in node.requests].index("POST")]
    assert b'"env/D"' in plan


def test_schema_set_waits_for_the_whole_schema(node: Any, start: Start, pipe: Pipe) -> None:
    node.documents["/v1/schema/app/"] = {"Prefix": "app/", "Mode": "enforce", "Index": 7}
    feed_in_two_parts(start, "schema set app/ -", pipe, b'{"type": "object"}')
    assert [json.loads(body) for body in node.bodies if body] == [{"type": "object"}]


def test_restore_waits_for_the_whole_snapshot(node: Any, start: Start, pipe: Pipe) -> None:
    snapshot, node.snapshot = node.snapshot, b""
    feed_in_two_parts(start, "snapshot restore - --yes", pipe, snapshot)
    assert node.snapshot == snapshot


def test_inspect_waits_for_the_whole_snapshot(node: Any, start: Start, pipe: Pipe) -> None:
    feed_in_two_parts(start, "snapshot inspect -", pipe, node.snapshot)


def test_sign_in_waits_for_the_whole_pasted_url(pipe: Pipe) -> None:
    reader, writer = pipe
    os.set_blocking(reader.fileno(), False)
    writer.write(b"http://localhost/oidc/callback?state=s&code=first")
    argv = [sys.executable, "-c", SIGN_IN]
    with subprocess.Popen(argv, stdin=reader, stdout=subprocess.PIPE) as process:
        try:
            wait_until_stalled(process, reading=reader)
            writer.write(b"-second\n")
            assert process.communicate(timeout=WAIT_TIMEOUT_SECONDS)[0] == b"first-second\n"
        finally:
            process.kill()


@pytest.mark.parametrize("blocking", [True, False])
def test_one_ctrl_d_ends_input_from_a_terminal(node: Any, start: Start, blocking: bool) -> None:
    keyboard_fd, terminal_fd = os.openpty()
    with FileIO(keyboard_fd, "w") as keyboard, FileIO(terminal_fd) as terminal:
        os.set_blocking(terminal_fd, blocking)
        keyboard.write(b"one\ntwo\n\x04")
        assert finish(start("kv put k -", stdin=terminal))[0] == 0
    assert node.data[b"k"].value == b"one\ntwo\n"


def test_a_partly_read_file_is_read_from_its_position(node: Any, start: Start) -> None:
    Path("input").write_bytes(b"header\n" + VALUE)
    with FileIO("input") as file:
        file.readline()
        assert finish(start("kv put k -", stdin=file))[0] == 0
    assert node.data[b"k"].value == VALUE


def test_a_signal_while_waiting_for_input_writes_nothing(
    node: Any, start: Start, pipe: Pipe
) -> None:
    reader, writer = pipe
    os.set_blocking(reader.fileno(), False)
    writer.write(b"part")
    process = start("kv put k -", stdin=reader)
    wait_until_stalled(process, reading=reader)
    process.terminate()
    assert (finish(process), node.requests) == ((143, []), [])


# -- output --


@pytest.mark.parametrize("line", [*LARGE_OUTPUTS, "kv list app/", "version", "--help"])
def test_a_disk_that_fills_up_during_the_last_write_is_a_one_line_error(
    start: Start, line: str
) -> None:
    """A file size limit causes the same partial write. It isn't attempted again at exit."""
    size = len(start(line).communicate(timeout=WAIT_TIMEOUT_SECONDS)[0])
    # Start beyond the snapshot's size, so that the limit doesn't affect temporary files.
    offset = 10 * len(VALUE)
    limit = offset + size - 1
    with FileIO("output", "w") as file:
        file.seek(offset)
        process = start(
            line,
            stdout=file,
            preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_FSIZE, (limit, limit)),
        )
        code, messages = finish(process)
    assert (code, len(messages)) == (1, 1), messages
    assert messages[0].endswith("File too large")


@pytest.mark.parametrize("line", [*LARGE_OUTPUTS, SAVE_ENCRYPTED])
def test_a_full_disk_is_a_one_line_error(start: Start, line: str) -> None:
    with FileIO("/dev/full", "w") as full:
        code, messages = finish(start(line, stdout=full))
    assert (code, len(messages)) == (1, 1), messages
    assert "No space left on device" in messages[0]


@pytest.mark.parametrize("line", [*LARGE_OUTPUTS, SAVE_ENCRYPTED])
def test_output_waits_for_a_slow_reader(start: Start, pipe: Pipe, line: str) -> None:
    """The pipe stays nonblocking, because the parent process shares its mode."""
    expected = start(line).communicate(timeout=WAIT_TIMEOUT_SECONDS)[0]
    reader, writer = pipe
    os.set_blocking(writer.fileno(), False)
    process = start(line, stdout=writer)
    wait_until_stalled(process, writing=writer)
    assert not os.get_blocking(writer.fileno())
    writer.close()
    output = reader.readall()
    assert finish(process)[0] == 0
    if line == SAVE_ENCRYPTED:  # encryption is randomized
        Path("saved").write_bytes(output)
        assert finish(start("snapshot inspect saved --key-file key"))[0] == 0
    else:
        assert output == expected


@pytest.mark.parametrize("file_format", ["consul", "json", "yaml", "toml", "env"])
def test_a_small_export_is_a_single_write(node: Any, start: Start, file_format: str) -> None:
    """A reader such as ``grep -q`` could exit between two writes, which would fail the export."""
    for number in range(20):
        node.store(f"few/key{number}", b"value")
    # Unlike a pipe, this type of socket delivers each write separately.
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with ours, theirs:
        assert finish(start(f"kv export few/ --format {file_format}", stdout=theirs))[0] == 0
        theirs.close()
        writes = list(iter(lambda: ours.recv(len(VALUE)), b""))
    assert len(writes) == 1
    assert all(b"key%d" % number in writes[0] for number in range(20))


def test_many_small_writes_wait_for_a_nonblocking_socket(start: Start) -> None:
    """Node.js gives its children sockets instead of pipes."""
    ours, theirs = socket.socketpair()
    with ours, theirs, ours.makefile("rb") as output:
        theirs.setblocking(False)
        process = start("kv export small/", stdout=theirs)
        wait_until_stalled(process, writing=theirs)
        theirs.close()
        assert len(json.load(output)) == 900
    assert finish(process)[0] == 0


@pytest.mark.parametrize("line", ["kv get app/big -o json", "kv export small/", SAVE_ENCRYPTED])
@pytest.mark.parametrize("blocking", [True, False])
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT], ids=["SIGTERM", "SIGINT"])
def test_a_signal_ends_a_command_whose_reader_has_stalled(
    start: Start, pipe: Pipe, line: str, blocking: bool, number: int
) -> None:
    """Small writes would leave data in a buffer, and flushing it at exit would hang."""
    _reader, writer = pipe
    os.set_blocking(writer.fileno(), blocking)
    # A shell's background jobs inherit an ignored SIGINT.
    process = start(
        line, stdout=writer, preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL)
    )
    wait_until_stalled(process, writing=writer)
    process.send_signal(number)
    code, messages = finish(process)
    assert (code, any(messages)) == (128 + number, False), messages


@pytest.mark.parametrize("line", ["kv get app/big -o json", "snapshot save -"])
@pytest.mark.parametrize("blocking", [True, False])
def test_a_command_ends_quietly_when_its_reader_exits(
    start: Start, pipe: Pipe, line: str, blocking: bool
) -> None:
    reader, writer = pipe
    os.set_blocking(writer.fileno(), blocking)
    process = start(line, stdout=writer)
    wait_until_stalled(process, writing=writer)
    reader.close()
    assert finish(process) == (1, [])


def test_a_piped_watch_prints_each_change_immediately(node: Any, start: Start, pipe: Pipe) -> None:
    change = {"Index": 7, "Time": None, "Actor": None, "Kind": "keys", "Keys": []}
    node.streams = [(f"event: change\ndata: {json.dumps(change)}\n\n".encode(), True)]
    reader, writer = pipe
    process = start("watch --since 1 -o json", stdout=writer)
    assert select.select([reader], [], [], WAIT_TIMEOUT_SECONDS)[0]
    assert json.loads(reader.readline())["Index"] == 7
    assert process.poll() is None


def test_a_truncated_download_is_a_one_line_error(node: Any, start: Start) -> None:
    node.snapshot = node.snapshot[: len(VALUE) // 2]
    code, messages = finish(start("snapshot save -"))
    assert (code, len(messages)) == (1, 1), messages


def test_an_error_is_still_reported_if_stdout_is_closed(start: Start) -> None:
    code, messages = finish(start("snapshot save absent/file", preexec_fn=lambda: os.close(1)))
    assert (code, len(messages)) == (1, 1), messages
    assert messages[0].endswith("No such file or directory")


def test_an_imported_application_can_wrap_stdout(start: Start) -> None:
    """This is a common way to force an encoding."""
    Path("shop.py").write_text(
        "import dataclasses, io, sys\n"
        "sys.stdout = io.TextIOWrapper(sys.stdout.buffer, encoding='utf-8')\n"
        "App = dataclasses.make_dataclass('App', [('size', int)])\n"
    )
    out, err = start("schema from shop:App --print").communicate(timeout=WAIT_TIMEOUT_SECONDS)
    assert b'"size"' in out, err
