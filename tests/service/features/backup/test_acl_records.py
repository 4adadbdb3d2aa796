"""ACL record encoding, compared with a snapshot from Consul 1.8.7."""

from __future__ import annotations

import io
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from kvorum.snapshots import msgpack, state_bin
from kvorum.snapshots.container import Reader
from kvorum.snapshots.errors import SnapshotInvalid
from kvorum.snapshots.msgpack import Unpacker
from kvorum.snapshots.state_bin import ACL_POLICY, ACL_ROLE, ACL_TOKEN, Record
from service.domain.acl.records import (
    Policy,
    Token,
    secret_hash,
    with_hash,
)
from service.features.backup import consul_acl_records as acl_records
from service.features.backup import consul_records

if TYPE_CHECKING:
    from collections.abc import Callable

REAL = Path(__file__).with_name("consul-1.8.7-acl.tgz")
"""A snapshot of a fresh ``consul agent -dev`` with ACLs enabled.

It has bootstrap, fully populated, expiring, empty, and pre-1.4 tokens, a datacenter-scoped policy,
and a role with identities. One more token and role link to a deleted policy.
"""


def split(data: bytes) -> list[tuple[Record, bytes]]:
    """Pair each record with its raw bytes."""
    listed = list(state_bin.read(Unpacker(io.BytesIO(data).read))[1])
    ends = [record.position for record in listed[1:]] + [len(data)]
    return [(record, data[record.position : end]) for record, end in zip(listed, ends, strict=True)]


@pytest.fixture(scope="module")
def found() -> list[tuple[Record, bytes]]:
    """The records in the Consul snapshot."""
    state = bytearray()

    def take(read: Callable[[int], bytes]) -> None:
        while data := read(1 << 16):
            state.extend(data)

    with REAL.open("rb") as archive:
        Reader(archive.read).read_all(take)
    return split(bytes(state))


def policies(found: list[tuple[Record, bytes]]) -> dict[str, Policy]:
    """The snapshot's policies, keyed by name."""
    return {
        policy.name: policy
        for policy in (
            acl_records.unpack_policy(record) for record, _ in found if record.number == ACL_POLICY
        )
    }


def test_acl_records_are_encoded_exactly_as_by_consul(found: list[tuple[Record, bytes]]) -> None:
    """This includes hashes and the bootstrap token's type. Only a deleted policy's name is lost."""
    names = {policy.id: policy.name for policy in policies(found).values()}
    roles = {
        role.id: role.name
        for role in (
            acl_records.unpack_role(record) for record, _ in found if record.number == ACL_ROLE
        )
    }
    compared = 0
    for record, original in found:
        if record.number == ACL_TOKEN and not state_bin.is_unsupported_token(record):
            written = acl_records.pack_token(acl_records.unpack_token(record), names, roles)
        elif record.number == ACL_POLICY:
            written = acl_records.pack_policy(acl_records.unpack_policy(record))
        elif record.number == ACL_ROLE:
            written = acl_records.pack_role(acl_records.unpack_role(record), names)
        else:
            continue
        compared += 1
        assert written == original.replace(b"\xa4Name\xa4gone", b"\xa4Name\xa0")
    assert compared == 11


def test_timestamps_survive_encoding() -> None:
    """Missing times and Go's zero time mean "unset." Others keep nanosecond precision."""
    for created in (0, 1, 1_700_000_000_123_456_789):
        token = with_hash(Token("a", secret_hash("s"), "s", created_ns=created, expires_ns=created))
        ((record, _),) = split(
            consul_records.pack_header(1) + acl_records.pack_token(token, {}, {})
        )
        assert acl_records.unpack_token(record) == token


def record(number: int, *fields: tuple[bytes, bytes]) -> Record:
    """Build a record with the given fields."""
    ((found, _),) = split(
        consul_records.pack_header(1) + bytes((number,)) + msgpack.mapping(list(fields))
    )
    return found


SECRET = (b"SecretID", msgpack.text(b"hidden-secret"))


@pytest.mark.parametrize(
    "field",
    [
        (b"Rules", msgpack.text(b"x")),
        (b"AuthMethod", msgpack.text(b"k8s")),
        (b"AccessorID", msgpack.NIL),
    ],
)
def test_unsupported_tokens_are_skipped(field: tuple[bytes, bytes]) -> None:
    """These are tokens with inline rules, tokens from a login, and tokens without an accessor."""
    assert state_bin.is_unsupported_token(
        record(ACL_TOKEN, (b"AccessorID", msgpack.text(b"a")), SECRET, field)
    )
    assert not state_bin.is_unsupported_token(
        record(ACL_TOKEN, (b"AccessorID", msgpack.text(b"a")))
    )


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ([], "SecretID is empty, in the ACL token at byte 12"),
        ([(b"SecretID", msgpack.text(b"\xffhidden-secret"))], "SecretID is not UTF-8"),
        (
            [SECRET, (b"CreateTime", msgpack.text(b"\1" + bytes(13)))],
            "CreateTime is .*, which is not a time",
        ),
        (
            [SECRET, (b"ExpirationTime", msgpack.text(b"\2" + bytes([0, 0, 0, 15] + [0] * 10)))],
            "ExpirationTime is .*, which is not a time",
        ),
        (
            [SECRET, (b"ExpirationTime", msgpack.text(b"\1" + b"\x7f" * 14))],
            "ExpirationTime is .*, which is not a time",
        ),
        ([SECRET, (b"ExpirationTime", msgpack.integer(7))], "ExpirationTime is 7, not a string"),
        ([SECRET, (b"Policies", msgpack.text(b"x"))], "Policies is bytes, not a list"),
        ([SECRET, (b"Hash", msgpack.integer(1))], "Hash is 1, not a string"),
    ],
)
def test_error_for_an_invalid_token_record_does_not_contain_the_secret(
    fields: list[tuple[bytes, bytes]], text: str
) -> None:
    with pytest.raises(SnapshotInvalid, match=text) as refused:
        acl_records.unpack_token(record(ACL_TOKEN, *fields))
    assert "hidden-secret" not in str(refused.value)


def test_invalid_or_legacy_policy_is_refused() -> None:
    """Rules in the pre-1.4 syntax would be misinterpreted."""
    with pytest.raises(SnapshotInvalid, match=r"rule language of Consul versions before 1\.4"):
        acl_records.unpack_policy(record(ACL_POLICY, (b"Syntax", msgpack.integer(1))))


def test_archive_header_records_which_acl_data_was_omitted() -> None:
    """It uses an optional field that Consul ignores."""
    for header in (state_bin.Header(7), state_bin.Header(7, "3 ACL tokens")):
        assert (
            state_bin.read(Unpacker(io.BytesIO(consul_records.pack_header(*header[:4])).read))[0]
            == header
        )
    assert consul_records.pack_header(7) == msgpack.mapping([(b"LastIndex", msgpack.integer(7))])
