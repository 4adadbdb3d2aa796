"""Tests for handling connections that haven't been authenticated yet."""

import asyncio
import socket
from unittest.mock import Mock

from raft.transport.limits import HttpLimits
from raft.transport.tls_acceptor import TlsAcceptor


async def test_a_stop_closes_a_connection_that_has_just_arrived() -> None:
    """The connection's task is canceled before it starts running."""
    gate = TlsAcceptor(Mock(), HttpLimits(), asyncio.Protocol)
    ours, theirs = socket.socketpair()
    with ours, theirs:
        gate._adopt(ours)
        await gate.stop()
        assert ours.fileno() == -1
