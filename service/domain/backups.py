"""The command of scheduled backups."""

from typing import Annotated

import msgspec

from service.domain.redaction import Redacted


class RecordBackup(Redacted, msgspec.Struct, array_like=True, frozen=True, tag=64):
    """Record the outcome of a scheduled backup. Only the node that has made it proposes this.

    :param at_ms: when the attempt began, in milliseconds since 1970.
    :param place: the directory or the URL.
    :param name: the name of the new, verified file; empty if there is none.
    :param failure: what failed; empty if nothing did.
    """

    at_ms: Annotated[int, msgspec.Meta(ge=1, le=2**63 - 1)]
    place: str
    name: str
    failure: str = ""
