"""The port checks and the environment that are prepared before the supervisor starts."""

import socket
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from unittest import mock

import pytest

from service.settings import Settings
from service.supervisor import dev_cluster, launch
from service.supervisor.listening import AddressInUse
from service.supervisor.node import environ_with


@pytest.fixture
def settings() -> Iterator[Settings]:
    """Provide settings whose HTTP port is taken, while the peer and HTTPS ports are free."""
    with (
        socket.create_server(("127.0.0.1", 0)) as http,
        socket.socket() as peer,
        socket.socket() as https,
        # Leave the test process's logging and signal mask alone.
        mock.patch.object(launch, "logs"),
        mock.patch.object(launch, "signal"),
    ):
        # Binding without listening reserves a port but still lets the check succeed.
        for sock in (peer, https):
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            sock.bind(("127.0.0.1", 0))
        yield Settings(
            discover="kvorum-nodes",
            api_bind=f"127.0.0.1:{http.getsockname()[1]}",
            peer_bind=f"127.0.0.1:{peer.getsockname()[1]}",
            api_tls_bind=f"127.0.0.1:{https.getsockname()[1]}",
        )


def test_busy_http_port_blocks_startup(settings: Settings) -> None:
    with pytest.raises(AddressInUse, match="api_bind"):
        launch.prepare(settings)


def test_busy_http_port_is_ignored_when_http_is_disabled(settings: Settings) -> None:
    launch.prepare(replace(settings, api_http=False))


def test_a_node_ignores_gunicorn_arguments(monkeypatch: pytest.MonkeyPatch) -> None:
    """They would override the node's own address and worker class."""
    monkeypatch.setenv("GUNICORN_CMD_ARGS", "--bind=127.0.0.1:8000 -k gthread")
    monkeypatch.setenv("TZ", "UTC")
    environ = environ_with(Settings())
    assert ("GUNICORN_CMD_ARGS" in environ, environ["TZ"]) == (False, "UTC")


def test_dev_cluster_skips_http_port_when_http_is_disabled(tmp_path: Path) -> None:
    with mock.patch.object(dev_cluster, "require_free") as require_free:
        dev_cluster.plan_cluster(1, tmp_path, 8501, {"KVORUM_API_HTTP": "false"}, https_port=9501)
    assert [call.args[0].port for call in require_free.call_args_list] == [8301, 9501]
