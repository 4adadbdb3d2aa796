"""Raft consensus as a library: a deterministic core, five ports (interfaces to the disk, the
network and the application), adapters that implement these ports, and a simulator.

This module exports the public interface, and needs only Python's standard library. The adapters
must be imported from their own modules, because some adapters need other packages:
:mod:`raft.storage.memory`, :mod:`raft.storage.sqlite`, :mod:`raft.storage.snapshots`,
:mod:`raft.transport.memory`, :mod:`raft.transport.http`.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from raft.public import *  # noqa: F403 - that module lists the names
else:

    def __getattr__(name: str) -> object:
        # A process that needs only raft.config must not pay for the whole library and asyncio.
        public = import_module("raft.public")
        if name == "__all__":
            return [attribute for attribute in dir(public) if not attribute.startswith("_")]
        return globals().get(name) or getattr(public, name)  # the import has added the submodules

    def __dir__() -> list[str]:
        return [*globals(), *__getattr__("__all__")]
