"""Attribution for changes: who made them and why."""

import msgspec

from service.domain.redaction import Redacted

TTL_MARK = " (TTL)"
"""The suffix of ``Origin.address`` that tells the history that a write set a TTL.

A column for this would need a feature level. Unlike the author and reason, the address isn't text
that a client can choose.
"""


class Origin(Redacted, msgspec.Struct, array_like=True, frozen=True):
    """The source of a change, which is replicated as part of its command.

    :param actor: the token's accessor ID, or empty if ACLs are disabled.
    :param author: an unverified name supplied by the client.
    :param address: the client's IP address, possibly followed by :data:`TTL_MARK`.
    """

    actor: str = ""
    request_id: str = ""
    reason: str = ""
    author: str = ""
    address: str = ""


NO_ORIGIN = Origin()
