"""Values and secrets in commands never leak into logs, errors, or ``kvorum data inspect``."""

import logging
import re
import traceback
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any, get_args

import pytest
from msgspec import inspect

from kvorum.cli.main import run
from raft.core.model import Entry, EntryKind, HardState
from raft.ports.storage import WriteBatch
from raft.storage.sqlite import SqliteLog
from service.domain import results
from service.domain.codec import decode, encode, stamp
from service.domain.commands import Command, KvExpiring, KvPut
from service.domain.redaction import NAMES, SECRETS, VALUES, summary
from service.features.state import REGISTRY
from service.ipc import protocol
from service.store.machine import KvMachine

VALUE = "VALUE-of-a-key"
SECRET = "SECRET-of-a-token"
KINDS = get_args(Command)
OTHERS = tuple(map(get_args, (results.Result, protocol.FromWorker, protocol.FromAgent)))
HARMLESS = """
    actual detail failing failure first gates group instance missing_line output place rejection
    unregistered revokes sources subject methods unread
    accessor actor address author behavior body cluster_id datacenter datacenters deletes
    description error failures id key kind logger members message name namespace node node_checks
    node_filter node_name path policies problems reason records redundancy_zone_tag
    request_id roles rules service_checks service_filter service_name session sessions tables
    expected failed steps tag_filter ttl upgrade_version_tag verb waiting warnings method rule
"""
"""Fields that are safe to display. Add each new string field here or to ``SECRETS``."""

FORMS = ("00000000-0000-0000-0000-000000000000", "a:1", "25%")
"""Sample values for fields that require a specific format."""


def marked(*kinds: type) -> list[Any]:
    """Build sample objects that fill every field and cover every type that a field allows."""
    return [sample for kind in kinds for sample in _samples(inspect.type_info(kind), "")]


def _samples(node: inspect.Type, name: str) -> Iterator[Any]:
    match node:
        case inspect.UnionType(types):
            for option in types:
                yield from () if isinstance(option, inspect.NoneType) else _samples(option, name)
        case inspect.StructType(cls, fields=fields) | inspect.NamedTupleType(cls, fields=fields):
            given = [list(_samples(field.type, field.name)) for field in fields]
            for number in range(max(map(len, given), default=1)):
                values = [samples[number % len(samples)] for samples in given]
                if cls is not KvExpiring or isinstance(
                    getattr(values[0], "command", values[0]), KvPut
                ):
                    yield cls(*values)
        case inspect.ListType(item) | inspect.VarTupleType(item):
            yield list(_samples(item, name))
        case inspect.TupleType(items):
            yield tuple(next(_samples(item, name)) for item in items)
        case inspect.DictType(inspect.BytesType(), item):
            yield {b"harmless": next(_samples(item, name))}
        case inspect.DictType():
            yield {"value": VALUE.encode(), "secret": SECRET}
        case inspect.EnumType(cls):
            yield next(iter(cls))
        case _:
            yield _plain(node, name)


def _plain(node: inspect.Type, name: str) -> Any:
    if isinstance(node, inspect.BytesType):
        return b"harmless" if name in NAMES else (VALUE if name in VALUES else SECRET).encode()
    if isinstance(node, inspect.StrType):
        assert name in SECRETS or name in HARMLESS.split(), f"may {name!r} be shown?"
        if node.pattern:
            return next(text for text in FORMS if re.search(node.pattern, text))
        return SECRET if name in SECRETS else "harmless"
    return isinstance(node, inspect.BoolType) or max(1, getattr(node, "ge", None) or 1)


def gives_away(text: str) -> bool:
    """Return whether a string contains a value or secret."""
    return VALUE in text or SECRET in text


def failure(attempt: Callable[[], object]) -> str:
    """Return a call's traceback, or an empty string if it succeeds."""
    try:
        attempt()
    except Exception as error:
        logging.getLogger(__name__).exception("it failed")
        return "".join(traceback.format_exception(error))
    return ""


@pytest.mark.gate
@pytest.mark.parametrize("sample", marked(*KINDS, *(kind for kinds in OTHERS for kind in kinds)))
def test_repr_shows_lengths_instead_of_secrets(sample: Any) -> None:
    for whole in (sample, [sample], (sample,), {1: sample}):
        assert not gives_away(repr(whole))
        assert not gives_away(f"{whole}")
    assert SECRET not in summary(sample, values=True)


@pytest.mark.slow
@pytest.mark.parametrize("command", marked(*KINDS))
def test_error_for_a_damaged_command_does_not_reveal_its_contents(command: Any) -> None:
    whole = stamp(encode(command), 1)
    damaged = [whole[:length] for length in range(len(whole))]
    for at, byte in enumerate(whole):
        damaged.append(whole[:at] + bytes([byte ^ 0x81]) + whole[at + 1 :])
    refusals = [text for data in damaged if (text := failure(partial(decode, data)))]
    assert len(refusals) >= len(whole)
    assert not any(map(gives_away, refusals))


@pytest.mark.gate
def test_applying_commands_logs_no_secret(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)
    with closing(KvMachine(tmp_path, REGISTRY)) as machine:
        for command in marked(*KINDS):
            entry = (machine.applied_index + 1, 1, stamp(encode(command), 1_700_000_000_000))
            assert not gives_away(failure(partial(machine.apply, [entry])))
            assert not gives_away(repr(machine.take_changes()))
    assert not gives_away(caplog.text)


@pytest.mark.gate
def test_inspect_shows_values_only_on_request_and_no_secrets(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    commands = marked(*KINDS)
    log = SqliteLog(tmp_path)
    for index, command in enumerate(commands, 1):
        entry = Entry(index, 1, EntryKind.COMMAND, stamp(encode(command), 1))
        log.write(WriteBatch(None, (entry,)))
    log.write(WriteBatch(HardState(1, None, 0), ()))
    log.close()
    for form in ("text", "json"):
        asked = ["data", "inspect", str(tmp_path), "--entries", "1:", "--output", form]
        assert run(asked) == 0
        told = capsys.readouterr().out
        assert [name for command in commands if (name := type(command).__name__) not in told] == []
        assert not gives_away(told)
        assert run([*asked, "--values"]) == 0
        told = capsys.readouterr().out
        assert VALUE in told
        assert SECRET not in told
    assert run(["data", "inspect", str(tmp_path), "--values"]) == 2
