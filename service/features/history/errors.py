"""The exception and the error codes for refused history queries and commands."""

from collections.abc import Sequence

TRIMMED = "history-gone"
PURGED = "values-gone"
NO_SUCH_CHANGE = "no-such-change"
CHANGED_SINCE = "changed-since"
LOCKED = "locked"
TOO_MANY_KEYS = "too-many-keys"
CURRENT_VALUE = "current-value"
TOO_MANY_RULES = "too-many-rules"

KEYS_NAMED_MAX = 20
RULES_MAX = 256
"""The number of rules for values. Each write of a key may compare the key with all of them."""


class Refused(Exception):
    """A query or command of the history was refused, and has changed nothing.

    The arguments can become part of the replicated state, so they are codes rather than messages.

    :param kind: one of this module's constants.
    :param keys: the first keys that cause the refusal.
    :param index: an index for the error message, such as the oldest one that is still readable.
    """

    def __init__(self, kind: str, keys: Sequence[bytes] = (), index: int | None = None) -> None:
        super().__init__(kind)
        self.kind = kind
        self.keys = list(keys[:KEYS_NAMED_MAX])
        self.index = index
