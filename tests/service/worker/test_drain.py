"""A stopping worker serves the connections in its accept queue and refuses new ones."""

import socket
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import gevent
import gevent.pool
import gevent.socket
import pytest

from service.worker.drain import Listener, block_new_connections


@pytest.fixture
def listener() -> Iterator[Any]:
    """Create a listening gevent socket."""
    made = gevent.socket.socket()
    made.bind(("127.0.0.1", 0))
    made.listen(16)
    yield made
    made.close()


def test_queued_connections_are_served_when_the_listener_closes(listener: Any) -> None:
    seen: list[Any] = []
    address = listener.getsockname()

    def handle(client: Any, _address: Any) -> None:
        seen.append(listener.getsockname())
        client.sendall(client.recv(5))

    pool = gevent.pool.Pool(10)
    server = Listener(listener, handle=handle, spawn=pool)
    server.start()
    # Use blocking sockets, so that the server's event loop doesn't run in between.
    clients = [socket.create_connection(address, timeout=60) for _ in range(3)]
    server.close()
    for client in clients:
        client.sendall(b"hello")
    pool.join(timeout=60)
    assert [client.recv(5) for client in clients] == [b"hello"] * 3
    assert seen == [address] * 3
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(address, timeout=60)
    server.close()
    for client in clients:
        client.close()


def test_new_connections_are_refused_while_the_listener_closes(listener: Any) -> None:
    """Otherwise, closing the listener would reset connections that had just been established."""
    address = listener.getsockname()
    with closing(socket.create_connection(address, timeout=60)) as early:
        if not block_new_connections(listener):
            pytest.skip("the kernel takes no filter at a socket from this user")
        with closing(socket.socket()) as late:
            late.settimeout(0.2)
            with pytest.raises(TimeoutError):
                late.connect(address)
        with closing(listener.accept()[0]) as served:
            early.sendall(b"hello")
            assert served.recv(5) == b"hello"
            served.sendall(b"you")
            assert early.recv(3) == b"you"


def test_shared_listener_accepts_again_after_one_worker_stops(listener: Any) -> None:
    address = listener.getsockname()
    with closing(gevent.socket.socket(fileno=listener.dup().detach())) as other:
        server = Listener(
            listener, handle=lambda _client, _address: None, spawn=gevent.pool.Pool(1)
        )
        server.start()
        server.is_shared = lambda: True
        server.close()
        with closing(socket.create_connection(address, timeout=60)), closing(other.accept()[0]):
            pass


def test_connections_are_refused_as_soon_as_the_first_worker_of_a_node_stops(listener: Any) -> None:
    """Its clients reconnect immediately, even if a slower worker still has the socket open."""
    with socket.socket() as probe:
        if not block_new_connections(probe):
            pytest.skip("needs a socket filter; without one, the slower worker serves new clients")
    address = listener.getsockname()
    fast, slow = (
        Listener(listening, handle=print, spawn=gevent.pool.Pool(1))
        for listening in (listener, listener.dup())
    )
    with closing(slow):
        fast.start()
        slow.start()
        fast.close()
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(address, timeout=5)
        assert slow.do_read() is None


def test_a_full_worker_leaves_queued_connections_to_the_others(listener: Any) -> None:
    with (
        closing(listener.dup()) as other,
        socket.create_connection(listener.getsockname(), timeout=60) as client,
    ):
        server = Listener(listener, handle=print, spawn=gevent.pool.Pool(0))
        server.start()
        server.close()
        with closing(other.accept()[0]) as served:
            client.sendall(b"hello")
            assert served.recv(5) == b"hello"


def test_two_workers_can_close_a_shared_listener_at_once(listener: Any) -> None:
    """Both attach a filter to the shared socket, and the second finds it already removed."""
    sockets = [listener, gevent.socket.socket(fileno=listener.dup().detach())]
    servers = [
        Listener(listening, handle=print, spawn=gevent.pool.Pool(1)) for listening in sockets
    ]
    for server in servers:
        server.start()
        server.is_shared = lambda: True
    gevent.joinall([gevent.spawn(server.close) for server in servers], raise_error=True)
    assert all(server.closed for server in servers)


def test_listener_closes_without_socket_filter_support(
    listener: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("service.worker.drain._SO_ATTACH_FILTER", 9999)
    assert not block_new_connections(listener)
    server = Listener(listener, handle=lambda _client, _address: None, spawn=gevent.pool.Pool(1))
    server.start()
    server.close()
    assert server.closed
