"""A client for kvorum and for Consul's key-value store.

Keys are text, and values are bytes. A :class:`Client` talks to one node over HTTP::

    from kvorum import Client

    with Client("127.0.0.1:8500") as client:
        client.put("app/db/host", b"10.0.0.7")
        entry = client.get("app/db/host")       # None if the key does not exist
        print(entry.value)                      # b'10.0.0.7'

Without an address, the client uses the address in the environment variable ``KVORUM_HTTP_ADDR``. If
this variable is not set, the client uses ``CONSUL_HTTP_ADDR``. If neither variable is set, the
address is ``127.0.0.1:8500``.

A request that fails raises a :class:`ClientError`. For a write, the error's ``outcome`` is
``rejected`` if the write had no effect, and ``unknown`` if the write may have taken effect. The
client never repeats a write automatically. To repeat a write safely yourself, pass the same
idempotency key with every attempt (:class:`Once`).
"""

from importlib import import_module
from typing import TYPE_CHECKING

from kvorum.errors import AddressInvalid, ClientError

if TYPE_CHECKING:
    from kvorum.answers import Entry, Page
    from kvorum.client import Client
    from kvorum.once import Once

__all__ = ["AddressInvalid", "Client", "ClientError", "Entry", "Once", "Page"]

_LOADED_WHEN_USED = {
    "Client": "kvorum.client",
    "Entry": "kvorum.answers",
    "Once": "kvorum.once",
    "Page": "kvorum.answers",
}


if not TYPE_CHECKING:  # with __getattr__, a type checker would accept every name

    def __getattr__(name: str) -> object:
        """Import a class when it is first used.

        These classes need the HTTP library ``requests``. Importing this library takes longer than
        all other imports together. The server and some commands do not need these classes. They
        start faster because the library is not imported.
        """
        if name not in _LOADED_WHEN_USED:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        found = globals()[name] = getattr(import_module(_LOADED_WHEN_USED[name]), name)
        return found


def __dir__() -> list[str]:
    """The public names, for ``dir()``, ``help()`` and completion."""
    return __all__
