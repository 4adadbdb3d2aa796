"""New machines join a cluster with access control."""

import os
import shlex
import shutil
import subprocess
import sys
import uuid
from pathlib import Path

import pytest

from tests.support.cluster import Cluster, Node, free_ports
from tests.support.polling import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.timeout(180)]

KVORUM = str(Path(sys.executable).with_name("kvorum"))


def test_an_invitation_can_be_used_once(tmp_path: Path) -> None:
    """Joining takes more than a certificate, because a new member can read all data.

    The new machine only needs the invitation, and can restart without it.
    """
    secret = str(uuid.uuid4())
    cluster = Cluster(
        tmp_path,
        1,
        settings={
            "KVORUM_ACL_ENABLED": "true",
            "KVORUM_ACL_DEFAULT_POLICY": "deny",
            "KVORUM_ACL_INITIAL_MANAGEMENT": secret,
        },
    )
    try:
        cluster.start_all()
        first = cluster.nodes[0]
        stranger = cluster.new_joining_node("n4", first.peer)
        stranger.start()
        wait_until(
            lambda: "n4 needs an invitation" in stranger.log(),
            "the stranger learns what is missing",
        )
        follower = cluster.new_joining_node("n5", stranger.peer)
        follower.start()
        wait_until(
            lambda: "responded: it is not a member" in follower.log(), "n5 learns why it waits"
        )
        follower.kill()
        stranger.terminate()
        shutil.rmtree(stranger.data_dir)

        environ = {**os.environ, "KVORUM_HTTP_ADDR": first.url, "KVORUM_HTTP_TOKEN": secret}
        arguments = ["member", "invite", "n4", "--dir", str(tmp_path / "tls")]
        printed = subprocess.check_output([KVORUM, *arguments], env=environ, text=True)
        variable, program, command = shlex.split(printed)
        name, _, invitation = variable.partition("=")
        assert (name, program, command) == ("KVORUM_INVITATION", "kvorum", "server")
        assert secret not in printed

        new = invited(tmp_path / "one", invitation)
        cluster.nodes[1:] = [new]
        new.start()
        wait_until(new.ready, f"the new member is ready: {new.log()[-2000:]}")
        assert "kvorum-tls" not in str(new.data_dir)
        new.terminate()
        del new.environ["KVORUM_INVITATION"]
        new.start()
        wait_until(new.ready, "the new member is ready again")

        environ["KVORUM_HTTP_ADDR"] = first.url
        subprocess.run([KVORUM, "member", "remove", "n4", "--yes"], env=environ, check=True)
        second = invited(tmp_path / "two", invitation)
        cluster.nodes.append(second)
        second.start()
        wait_until(
            second.ended,
            "the second server is refused",
        )
        assert second.wait() == 4
        assert "the invitation was already used by another server" in second.log()
    finally:
        cluster.kill_all()


def invited(directory: Path, invitation: str) -> Node:
    """A machine with nothing but the invitation."""
    directory.mkdir()
    api, peer = free_ports(2)
    node = Node(
        "n4", directory, api_port=api, peer_port=peer, initial="", settings={}, secure=False
    )
    del node.environ["KVORUM_NAME"]
    node.environ["KVORUM_INVITATION"] = invitation
    return node
