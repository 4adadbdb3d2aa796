"""A hook that identifies the changes made by ``kvorum apply``, which the history doesn't mark."""

from collections.abc import Callable
from sqlite3 import Connection

from service.api.services import Services


class Applies:
    """The rollouts feature fills this in. By default, no change counts as an apply.

    :ivar find: returns a true value if the change at an index came from ``POST /v1/rollouts``.
    """

    def __init__(self, _shared: Services) -> None:
        self.find: Callable[[Connection, int], object] = lambda _connection, _index: None
