"""Attribution for changes: who made them and why."""

import msgspec

from service.domain.redaction import Redacted


class Origin(Redacted, msgspec.Struct, array_like=True, frozen=True):
    """The source of a change, which is replicated as part of its command.

    :param actor: the token's accessor ID, or empty if ACLs are disabled.
    :param author: an unverified name supplied by the client.
    :param address: the client's IP address.
    """

    actor: str = ""
    request_id: str = ""
    reason: str = ""
    author: str = ""
    address: str = ""


NO_ORIGIN = Origin()
