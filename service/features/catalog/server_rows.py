"""Reads and writes the members of the cluster."""

from sqlite3 import Connection
from typing import NamedTuple

from service.domain.servers import Server

TABLE = "servers"
_MOVE = (
    "INSERT INTO table_indexes VALUES (?, ?) ON CONFLICT (name) DO UPDATE SET modify_index ="
    " excluded.modify_index"
)


class Servers(NamedTuple):
    """All members, ordered by their names.

    :ivar nodes_index: the index of the last change of any member; at least 1. Changes of health
        checks do not count.
    :ivar checks_index: the index of the last change of any health check; at least 1.
    """

    servers: list[Server]
    nodes_index: int
    checks_index: int


def every(connection: Connection) -> Servers:
    """All members."""
    rows = connection.execute("SELECT * FROM servers ORDER BY name, id").fetchall()
    indexes = dict(
        connection.execute(
            "SELECT name, modify_index FROM table_indexes WHERE name IN ('nodes', 'checks')"
        ).fetchall()
    )
    servers = [
        Server(id_, name, address, bool(voter), bool(alive), *rest)
        for id_, name, address, voter, alive, *rest in rows
    ]
    return Servers(servers, indexes.get("nodes", 1), indexes.get("checks", 1))


def put(connection: Connection, server: Server) -> None:
    """Store a member. An existing record of the same member is replaced."""
    connection.execute("INSERT OR REPLACE INTO servers VALUES (?, ?, ?, ?, ?, ?, ?, ?)", server)


def delete(connection: Connection, server_id: str) -> None:
    """Remove a member."""
    connection.execute("DELETE FROM servers WHERE id = ?", (server_id,))


def move_indexes(connection: Connection, index: int, *, nodes: bool, checks: bool) -> None:
    """Store ``index`` as the index of the last change of nodes, of checks, or of both."""
    for name, moved in (("nodes", nodes), ("checks", checks)):
        if moved:
            connection.execute(_MOVE, (name, index))
