"""Runs the disaster recovery procedure in ``docs/operations/scaling.md`` on real nodes.

The test simulates systemd and SSH, and its clients use plain HTTP on loopback.
"""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

import kvorum
from tests.support.cluster import RELAXED_TIMEOUTS, START_SECONDS, Cluster
from tests.support.polling import wait_until
from tests.support.terminal import TOP, Terminal

pytestmark = [pytest.mark.processes, pytest.mark.slow, pytest.mark.timeout(600)]
PAGE = (TOP / "docs/operations/scaling.md").read_text()
TOKEN = "6a1253d2-1785-24fd-91c2-f8e78c745511"
ACL = {
    "KVORUM_ACL_ENABLED": "true",
    "KVORUM_ACL_DEFAULT_POLICY": "deny",
    "KVORUM_ACL_INITIAL_MANAGEMENT": TOKEN,
}


class Site:
    """The machine ``admin``, and the machines ``kv1`` to ``kv6`` with the nodes n1 to n6."""

    def __init__(self, directory: Path) -> None:
        self.cluster = Cluster(directory, 6, RELAXED_TIMEOUTS | ACL, secure=False)
        self.nodes = {f"kv{number}": node for number, node in enumerate(self.cluster.nodes, 1)}
        self._directory = directory
        self._terminals = {name: Terminal(directory / name) for name in ("admin", *self.nodes)}
        for terminal in self._terminals.values():
            terminal.type(f"mkdir -p ~ && cd && export KVORUM_HTTP_TOKEN={TOKEN}")
        for machine, node in self.nodes.items():
            (directory / machine).mkdir()
            del node.environ["KVORUM_INITIAL_CLUSTER"]
            self._terminals[machine].type(f"export KVORUM_HTTP_ADDR={node.url}")

    def follow(self, block: str) -> str:
        """Run a block on the machines that its first line names, and return all output."""
        places, *commands = [line.removesuffix("&&").strip() for line in block.splitlines()]
        machines = re.findall(r"admin|kv\d", places)
        return "".join(self.type(machine, command) for machine in machines for command in commands)

    def type(self, machine: str, command: str) -> str:
        """Run a command as if on the given machine, and return its output."""
        if command == "sudo systemctl start kvorum":
            self.start(machine)
            return ""
        if re.fullmatch("sudo systemctl (stop|disable --now) kvorum", command):
            self.nodes[machine].terminate()
            return ""
        if node := self.nodes.get(machine):
            command = command.replace("/var/lib/kvorum/tls", f"{node.data_dir}-tls")
            command = command.replace("/var/lib/kvorum", str(node.data_dir))
        command = re.sub(r"ssh (kv\d)\.internal '(.*)'", r"(cd ../\1; \2)", command)
        return self._terminals[machine].type(self._on_loopback(command))

    def configure(self, machine: str, toml: str) -> None:
        """Replace the settings file of a machine."""
        path = self._directory / machine / "kvorum.toml"
        path.write_text(self._on_loopback(toml))
        self.nodes[machine].environ["KVORUM_CONFIG_FILE"] = str(path)

    def start(self, *machines: str) -> None:
        """Start nodes, and wait until they are ready. An invitation is used only once."""
        for machine in machines:
            node = self.nodes[machine]
            invitation = self._directory / machine / "invitation"
            if invitation.exists():
                node.environ["KVORUM_INVITATION"] = invitation.read_text()
                invitation.unlink()
            node.start()
            node.environ.pop("KVORUM_INVITATION", None)
        for machine in machines:
            wait_until(self.nodes[machine].ready, f"{machine} is ready", START_SECONDS)

    def client(self, machine: str) -> kvorum.Client:
        """A client of one node, with the management token."""
        return kvorum.Client(self.nodes[machine].url, TOKEN, retry_seconds=60)

    def _on_loopback(self, text: str) -> str:
        for machine, node in self.nodes.items():
            text = text.replace(f"https://{machine}.internal:8501", node.url)
            text = text.replace(f"{machine}.internal:8300", node.peer)
        return text


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    """Three invited voters run in the first region."""
    made = Site(tmp_path)
    made.type("admin", "kvorum tls init")
    for number in (1, 2, 3):
        option = "--first" if number == 1 else "--join kv1.internal:8300"
        made.type("admin", f"kvorum member invite n{number} {option} > ../kv{number}/invitation")
    try:
        made.start("kv1", "kv2", "kv3")
        made.configure("kv1", 'join = "kv2.internal:8300,kv3.internal:8300"')
        yield made
    finally:
        made.cluster.kill_all()


def await_members(client: kvorum.Client, **suffrages: str) -> None:
    """Wait until the cluster has exactly these members."""

    def listed() -> dict[str, str]:
        return {member["name"]: member["suffrage"] for member in client.members()["members"]}

    wait_until(lambda: listed() == suffrages, f"the members are {suffrages}")


def test_a_learner_becomes_the_cluster_and_the_old_region_is_retired(site: Site) -> None:
    """Only the write that the learner missed is lost, and it can be found in the old region.

    The old nodes can't affect the new cluster, even without a firewall.
    """
    invite, check, plan, recover, grow, compare, retire = re.findall(r"(?s)```sh\n(.*?)```", PAGE)
    as_learner, new_peers = re.findall(r"(?s)```toml\n(.*?)```", PAGE)
    with site.client("kv1") as old, site.client("kv4") as new:
        old.put("copied-key", "1")
        site.follow(invite)
        site.configure("kv4", as_learner)
        site.start("kv4")
        await_members(old, n1="voter", n2="voter", n3="voter", n4="learner")
        site.follow(check)

        with pytest.raises(AssertionError, match="other members are still running"):
            site.follow(plan)
        old.put("missed-key", "1")
        site.cluster.kill_all()
        (last_entry,) = re.findall(r"Writes after entry (\d+)", site.follow(plan))
        site.follow(recover)
        new.put("new-key", "1")
        site.follow(grow)
        assert [entry.key for entry in new.entries("")] == ["copied-key", "new-key"]

        site.start("kv5", "kv6")
        await_members(new, n4="voter", n5="voter", n6="voter")
        site.nodes["kv4"].terminate()
        site.configure("kv4", new_peers)

        site.start("kv4", "kv1", "kv2")
        old.put("stray-key", "1")
        shown = site.follow(compare.replace("57", last_entry))
        assert set(re.findall(r"\w+-key", shown)) == {"missed-key", "stray-key"}
        site.follow(retire)
        site.nodes["kv1"].start()
        assert site.nodes["kv1"].wait() == 2

        site.follow(invite.replace("n4", "n1").replace("kv4", "kv1").replace("//kv1", "//kv4"))
        site.configure("kv1", as_learner)
        site.start("kv1")
        await_members(new, n1="learner", n4="voter", n5="voter", n6="voter")
        site.follow(check)
        assert [entry.key for entry in new.entries("")] == ["copied-key", "new-key"]
