"""Defines the keys and sessions of the state."""

from typing import NamedTuple

from service.domain.redaction import summary


class Row(NamedTuple):
    """A key with its value and metadata. ``flags`` is unsigned. ``session`` is None unless the key
    is locked.
    """

    key: bytes
    value: bytes
    flags: int
    lock_index: int
    session: str | None
    create_index: int
    modify_index: int

    def __repr__(self) -> str:
        return summary(self)


class ServiceCheck(NamedTuple):
    """A service check on which a session depends. Both fields contain what the client has sent."""

    id: str
    namespace: str


class Session(NamedTuple):
    """A session.

    :param id: a UUID in lower case, with hyphens.
    :param lock_delay_ns: the lock delay. If this session ends while it holds a key, no session can
        lock the key for this duration. With 0 or less, there is no delay.
    :param behavior: what happens to the locked keys when the session ends: ``release`` or
        ``delete``.
    :param ttl: the TTL as the client wrote it. ``ttl_ns`` is the same duration in nanoseconds; 0 if
        the session has no TTL.
    :param node_checks: None if the client sent null. The same applies to ``service_checks``.
    """

    id: str
    name: str
    node: str
    lock_delay_ns: int
    behavior: str
    ttl: str
    ttl_ns: int
    node_checks: list[str] | None
    service_checks: list[ServiceCheck] | None
    create_index: int = 0
    modify_index: int = 0
