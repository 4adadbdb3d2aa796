"""Opens the Raft log and state database in a node's data directory."""

from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from raft.storage.sqlite import SqliteLog
from service.agent.integrity import lost_indexes
from service.agent.integrity.catch_up import CatchUp
from service.agent.machine import translate_errors
from service.agent.membership import identity
from service.agent.membership.identity import Identity
from service.settings.node_name import store_name
from service.store.machine import FIRST_GENERATION, KvMachine
from service.store.registry import Registry


class Stores(NamedTuple):
    """The node's open storage, as returned by :func:`open_stores`."""

    log: SqliteLog
    identity: Identity
    state: KvMachine
    catch_up: CatchUp


def open_stores(
    data_dir: Path, name: str, registry: Registry, generation: int = FIRST_GENERATION
) -> Stores:
    """Open the log and state, creating them if necessary.

    :param name: the node's name, which must match the one stored in the directory.
    :param registry: the state's tables and commands.
    :param generation: the generation to give a newly created state. Readers use it to detect that
        the file was replaced.
    :raises StorageFull: if the disk is full.
    :raises StateCorrupt: if the state is corrupt but the log is intact.
    :raises StorageCorrupt: if the log is corrupt.
    :raises RaftError: if the log is unusable for another reason.
    :raises KvorumError: if the directory belongs to another node, or the state is unusable for
        another reason.
    """
    with ExitStack() as on_failure:
        log = SqliteLog(data_dir)
        on_failure.callback(log.close)
        node_identity = identity.load_identity(log, name)
        store_name(data_dir, name)
        with translate_errors("open the state", data_dir, opening=True):
            state = KvMachine(data_dir, registry, generation, initial_level=None)
        on_failure.callback(state.close)
        with translate_errors("finish the recovery", data_dir, opening=True):
            lost_indexes.skip(data_dir, log, state)
        catch_up = CatchUp(data_dir, state, log.hard_state().commit)
        on_failure.pop_all()
    return Stores(log, node_identity, state, catch_up)
