"""Clients whose first listed node is still running but has no leader, on a real cluster."""

from pathlib import Path

import pytest
import requests

from tests.support.cluster import REQUEST_SECONDS, Cluster, free_ports
from tests.support.polling import wait_until
from tests.support.programs import started

pytestmark = pytest.mark.processes


def test_exec_and_sidecars_use_the_remaining_nodes(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One sidecar starts before the first node is removed, and the other starts afterward."""

    def check_forwarding(address: str) -> None:
        url = f"http://{address}/v1/kv/other/key"
        wait_until(
            lambda: requests.put(url, address, timeout=REQUEST_SECONDS).text == "true",
            "a forwarded write succeeds",
        )
        assert requests.get(f"{url}?raw", timeout=REQUEST_SECONDS).text == address

    monkeypatch.setenv("KVORUM_COPY_DIR", str(tmp_path / "cache"))
    first, second, _ = cluster.nodes
    urls = ",".join(node.url for node in cluster.nodes)
    early_address, late_address = (f"127.0.0.1:{port}" for port in free_ports(2))
    cluster.transfer_leadership(second)
    second.store("shop/db", b"old")
    assert first.get("shop/db").text == "old"

    with started(urls, "sidecar", "--prefix=shop/", "--listen", early_address) as early:
        early.wait_for_error("serving revision")
        with started(second.url, "member", "remove", first.name, "--yes") as removal:
            assert removal.end()[0] == 0, removal.errors
        wait_until(first.unready_reason, "the first node notices its removal")
        second.store("shop/db", b"new")
        assert first.get("shop/db", "raw&stale").text == "old"

        # With a disk cache, a process would reject the old value once a sidecar had the new one.
        monkeypatch.setenv("KVORUM_COPY_DIR", str(tmp_path / "job-cache"))
        arguments = "exec", "--once", "--prefix=shop/", "--env-prefix=APP_"
        with started(urls, *arguments, script="echo $APP_DB") as job:
            assert job.end() == (0, "new\n"), job.errors
        check_forwarding(early_address)

    with started(urls, "sidecar", "--prefix=shop/", "--listen", late_address) as late:
        late.wait_for_error("serving revision")
        check_forwarding(late_address)
