"""A web worker that starts before its agent is ready."""

import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from gunicorn.config import Config

from service.supervisor.web_startup import NodeWorker, bind_ports
from service.worker.application import WorkerApplication
from service.worker.gunicorn_worker import Worker


@pytest.fixture
def starting(tmp_path: Path, port: int, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    """Return a worker with a bound port, a mock application, and no agent."""
    config = Config()
    config.set("bind", [f"127.0.0.1:{port}"])
    server = Mock(cfg=config)
    bind_ports(server)
    worker = NodeWorker(1, 1, server.LISTENERS, Mock(), 15, config, server.log)
    worker.app.wsgi.return_value = WorkerApplication(Mock())
    monkeypatch.chdir(tmp_path)  # the absolute path may be too long for a Unix socket
    worker.agent_socket = Path("agent.sock")
    yield worker
    worker.tmp.close()
    server.LISTENERS[0].close()


def test_port_stays_closed_until_the_agent_is_ready(starting: Any, port: int) -> None:
    """While it waits, the worker refuses clients and keeps sending heartbeats to Gunicorn."""
    with socket.socket(socket.AF_UNIX) as agent:
        agent.bind(str(starting.agent_socket))

        def heartbeat() -> None:
            starting.app.wsgi.assert_not_called()
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection(("127.0.0.1", port))
            if starting.notify.call_count == 3:
                agent.listen()

        starting.notify = Mock(side_effect=heartbeat)
        starting.load_wsgi()
    assert starting.notify.call_count == 3
    starting.app.wsgi.assert_called_once()
    socket.create_connection(("127.0.0.1", port)).close()


def test_waiting_worker_exits_when_the_node_stops(starting: Any) -> None:
    """If the agent rejects the state, the application is never created."""
    starting.alive = False
    with pytest.raises(SystemExit, match="0"):
        starting.load_wsgi()
    starting.app.wsgi.assert_not_called()


def test_replacement_worker_does_not_wait_for_the_agent(starting: Any) -> None:
    """Once the port is open, clients and probes need a response even if the agent is hung."""
    starting.sockets[0].listen()
    starting.notify = Mock(side_effect=AssertionError("the worker is waiting"))
    starting.load_wsgi()
    starting.app.wsgi.assert_called_once()


def test_middleware_that_hides_the_shutdown_hooks_is_rejected(starting: Any) -> None:
    starting.app.wsgi.return_value = lambda _environ, _start_response: []
    with pytest.raises(TypeError, match="wrap the Flask application's wsgi_app"):
        Worker.load_wsgi(starting)
