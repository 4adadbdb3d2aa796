"""Runs the procedures in ``docs/operations/recovery.md`` against real, broken clusters."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from itertools import chain
from pathlib import Path
from typing import NamedTuple

import pytest
import requests

from raft.core.model import Entry, EntryKind, HardState
from raft.ports import WriteBatch
from raft.storage.sqlite import SqliteLog
from service.domain.codec import encode, stamp
from service.domain.commands import KvPut
from service.offline.directory import inspect
from tests.support.cluster import Cluster, Node, running
from tests.support.data_directories import data_directory
from tests.support.polling import wait_until

pytestmark = pytest.mark.timeout(900)

PAGE = Path(__file__).parents[2] / "docs/operations/recovery.md"
SECTION = re.compile(r"^## (.*?)\n(.*?)(?=^## |\Z)", re.MULTILINE | re.DOTALL)
BLOCK = re.compile(r"^```(sh|text)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
BETTER = re.compile(r"recover \S+/(node\d) instead")
COPYING = "Stop the nodes and copy their data"
RESTORING = "Restore data that was set aside"
KEYS = 30
HUGE = 2**63 - 1
BEHIND = encode(KvPut(b"behind", b"1"))


class Block(NamedTuple):
    """A code block containing either commands or expected output."""

    language: str
    text: str


Page = dict[str, list[Block]]


@pytest.fixture(scope="module")
def page() -> Page:
    """The blocks of each section, by its title."""
    sections = SECTION.findall(PAGE.read_text(encoding="utf-8"))
    return {title: [Block(*block) for block in BLOCK.findall(body)] for title, body in sections}


@pytest.fixture(scope="module")
def stopped(tmp_path_factory: pytest.TempPathFactory) -> Cluster:
    """Three nodes that were stopped after some writes."""
    with running(tmp_path_factory.mktemp("stopped")) as made:
        for number in range(KEYS):
            assert made.nodes[number % 3].put(f"key{number}", b"%d" % number).text == "true"
        made.stop_all()
    return made


@pytest.fixture
def cluster(stopped: Cluster, tmp_path: Path) -> Iterator[Cluster]:
    """The stopped nodes, with new copies of their data and empty log files."""
    originals = [node.data_dir for node in stopped.nodes]
    for node in stopped.nodes:
        subprocess.run(["cp", "-a", node.data_dir, tmp_path], check=True)
        node.data_dir = tmp_path / node.name
        node.environ["KVORUM_DATA_DIR"] = str(node.data_dir)
        node.log_path = tmp_path / node.log_path.name
    yield stopped
    stopped.kill_all()
    for node, original in zip(stopped.nodes, originals, strict=True):
        node.data_dir = original


def append(
    cluster: Cluster,
    *commands: bytes,
    state: HardState | None = None,
    term: int = 0,
    missing: int = 0,
) -> int:
    """Append commands to the longest log and copy it to every node, as a leader would.

    :param term: the new entries' term, or 0 to reuse the last entry's term.
    :param missing: how many of the entries to withhold from the first node.
    :returns: the index of the first new entry.
    """
    stores = [SqliteLog(node.data_dir) for node in cluster.nodes]
    logs = [store.load().entries for store in stores]
    longest = max(logs, key=lambda log: (log[-1].term, log[-1].index))
    first = longest[-1].index + 1
    entries = list(longest)
    for index, command in enumerate(commands, first):
        data = stamp(command, 1)
        entries.append(Entry(index, term or longest[-1].term, EntryKind.COMMAND, data))
    for store in stores:
        received = len(entries) - (missing if store is stores[0] else 0)
        own = store.hard_state()
        if own.term < longest[-1].term:  # the others elected a leader after this node had stopped
            own = HardState(longest[-1].term)
        store.write(WriteBatch(state or own, tuple(entries[:received])))
        store.close()
    return first


class Reader:
    """An operator following the guide.

    :param entry: the actual index to substitute for the guide's example entry, 57.
    """

    def __init__(self, cluster: Cluster, entry: int = 57) -> None:
        self.nodes = {f"node{number}": node for number, node in enumerate(cluster.nodes, 1)}
        self.entry = entry

    def recover(self, page: Page, way_out: list[Block]) -> str:
        """Back up the data and run the recovery, starting over on another node if instructed.

        :returns: the guide's name for that node, or an empty string if the first node worked.
        """
        better = self.type(page[COPYING]) or self.type(way_out)
        if better:
            nodes = self.nodes
            nodes["node1"], nodes[better] = nodes[better], nodes["node1"]
            assert not self.type(page[COPYING])
            assert not self.type(way_out)
        return better

    def type(self, blocks: list[Block]) -> str:
        """Run a section's commands and check for the documented output.

        :returns: the node to use instead, if a command recommends one.
        """
        for block, behind in zip(blocks, [*blocks[1:], None], strict=True):
            if block.language == "text":
                continue
            where, _, commands = block.text.partition("\n")
            shown = behind.text if behind is not None and behind.language == "text" else ""
            for name in re.findall(r"node\d", where):
                done = self.run(self.nodes[name], commands)
                output = " ".join((done.stdout + done.stderr).split())
                if better := BETTER.search(output):
                    return better[1]
                assert done.returncode == (3 if "--skip-entry" in shown else 0), done.stderr
                assert shown.strip().replace("57", str(self.entry)) in output
        return ""

    def run(self, node: Node, commands: str) -> subprocess.CompletedProcess[str]:
        """Run commands as if on a node's machine."""
        for name, other in self.nodes.items():
            remote = f"ssh {name} ('.*?)/var/lib/kvorum"
            commands = re.sub(remote, rf"sh -c \g<1>{other.data_dir}", commands)
        for told, here in (
            ("sudo ", ""),
            ("chown -R kvorum", f"chown -R {os.getuid()}"),
            ("/var/lib/kvorum", str(node.data_dir)),
            ("/var/tmp/copies", f"{node.data_dir}-copies"),
            ("--skip-entry 57", f"--skip-entry {self.entry}"),
        ):
            commands = commands.replace(told, here)
        return subprocess.run(
            [
                "bash",
                "-c",
                f'kvorum() {{ "{sys.executable}" -P -m kvorum "$@"; }}\n{commands}',
            ],
            env=node.environ | {"KVORUM_HTTP_ADDR": node.url},
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )

    def start(self, page: Page) -> None:
        """Follow the guide's section on starting the new cluster."""
        first, *others = self.nodes.values()
        set_aside, look = page["Start the new cluster"]
        self.type([set_aside])
        first.start()
        wait_until(first.ready, f"{first.name} is ready; its log ends with: {first.log()[-2000:]}")
        for node in others:
            node.start()
        voters = dict.fromkeys((node.name for node in self.nodes.values()), "voter")
        wait_until(lambda: first.suffrages() == voters, "all nodes have their vote")
        self.type([look])


def check(cluster: Cluster, *more: str) -> None:
    """Check that every node has exactly the written keys and that the cluster accepts writes."""
    cluster.wait_ready()
    assert cluster.nodes[0].put("after", b"1").text == "true"
    due = {"after", *more, *(f"key{number}" for number in range(KEYS))}
    for node in cluster.nodes:
        assert set(requests.get(f"{node.url}/v1/kv/?keys", timeout=60).json()) == due
        for number in range(KEYS):
            assert node.get(f"key{number}").content == b"%d" % number


@pytest.mark.processes
@pytest.mark.slow
def test_the_guide_recovers_from_an_entry_that_no_node_can_apply(
    cluster: Cluster, page: Page
) -> None:
    """Recovery drops the bad entry and preserves all the others."""
    reader = Reader(cluster, append(cluster, b"\xff\xff", BEHIND))
    symptom, *way_out = page["Skip a log entry that blocks every node"]
    for node in cluster.nodes:
        node.start()
    seen = symptom.text.strip().replace("57", str(reader.entry))
    wait_until(
        lambda: sum(seen in node.log() for node in cluster.nodes) > 1,
        "most nodes say why they wait",
    )
    for node in cluster.nodes:
        wait_until(
            lambda node=node: node.get("key0", "raw&stale").content == b"0",
            f"{node.name} still answers ?stale",
        )
    cluster.stop_all()
    reader.recover(page, way_out)
    reader.start(page)
    check(cluster, "behind")


@pytest.mark.processes
@pytest.mark.slow
def test_the_guide_recovers_from_a_term_out_of_range(cluster: Cluster, page: Page) -> None:
    """No election is possible once the term reaches its maximum.

    Recovery preserves all data, even though the first node is missing that term's entry.
    """
    append(cluster, BEHIND, state=HardState(HUGE), term=HUGE, missing=1)
    symptom, *way_out = page["Reset an out-of-range Raft term"]
    for node in cluster.nodes:
        node.start()
    for node in cluster.nodes:
        wait_until(lambda node=node: "waiting for a repair" in node.log(), "the node waits")
        assert symptom.text.strip() in node.log()
    cluster.stop_all()
    reader = Reader(cluster)
    assert reader.recover(page, way_out) == "node2"
    reader.start(page)
    check(cluster, "behind")


@pytest.mark.processes
@pytest.mark.slow
def test_the_guide_recovers_from_the_loss_of_most_nodes(cluster: Cluster, page: Page) -> None:
    append(cluster)
    cluster.nodes[2].wipe()
    cluster.nodes[2].data_dir.mkdir()
    reader = Reader(cluster)
    copying = page[COPYING][0]
    lines = [line for line in copying.text.splitlines() if "ssh node3" not in line]
    commands = "\n".join(lines)
    reader.recover({COPYING: [Block("sh", commands)]}, page["Recover from a lost quorum"])
    reader.start(page)
    check(cluster)


@pytest.mark.processes
@pytest.mark.slow
def test_setting_aside_the_last_copy_loses_nothing(cluster: Cluster, page: Page) -> None:
    """No empty cluster forms, and the guide's commands bring the data back."""
    append(cluster)
    survivor, *lost = cluster.nodes
    for node in lost:
        node.wipe()
    reader = Reader(cluster)
    reader.run(survivor, "kvorum data set-aside /var/lib/kvorum").check_returncode()
    (saved,) = survivor.data_dir.glob("set-aside-*")
    for node in cluster.nodes:
        node.start()
    wait_until(lambda: str(saved) in survivor.unready_reason(), "the survivor names its data")
    wait_until(lambda: all("to form the cluster" in node.log() for node in lost), "the others wait")
    cluster.stop_all()
    survivor.environ["SAVED"] = str(saved)
    reader.type(page[RESTORING])
    reader.recover(page, page["Recover from a lost quorum"])
    reader.start(page)
    check(cluster)


def test_the_copy_step_fails_if_an_archive_is_incomplete(tmp_path: Path, page: Page) -> None:
    """The sender skips a file that it can't read, and the receiver sees a valid archive."""
    cluster = Cluster(tmp_path)
    for node in cluster.nodes:
        node.data_dir.mkdir(exist_ok=True)
    commands = page[COPYING][0].text.replace(" .'", " . unreadable'", 1)
    done = Reader(cluster).run(cluster.nodes[0], commands)
    assert done.returncode != 0
    assert "unreadable" in done.stderr


def test_pasted_commands_stop_at_the_first_failure(page: Page) -> None:
    """An interactive shell keeps going after an error, so every block must be one chain."""
    for block in chain.from_iterable(page.values()):
        if block.language == "sh":
            for line in block.text.splitlines()[:-1]:
                assert line.startswith("#") or line.endswith(("&&", "\\")), line


def test_compose_recipes_set_aside_every_compared_node_before_restarting(page: Page) -> None:
    for block in page["Recover a Docker Compose cluster"]:
        before_restart, _, _ = block.text.partition("docker compose up")
        set_aside = re.findall(r"(node\d) data set-aside", before_restart)
        assert set_aside == re.findall(r"--compare /(node\d)", block.text)


def test_only_the_recipe_for_lost_machines_assumes_fencing(page: Page) -> None:
    titles = [title for title in page for block in page[title] if "--assume-fenced" in block.text]
    assert titles == ["Recover from a lost quorum"]


@pytest.mark.slow
def test_the_commands_of_the_guide_undo_a_recovery(tmp_path: Path, page: Page) -> None:
    cluster = Cluster(tmp_path)
    data_directory(cluster.nodes[0].data_dir)
    before = inspect(cluster.nodes[0].data_dir)
    reader = Reader(cluster)
    reader.type(
        [Block("sh", "# on node1\nkvorum data recover /var/lib/kvorum --assume-fenced --yes")]
    )
    assert inspect(cluster.nodes[0].data_dir) != before
    (saved,) = cluster.nodes[0].data_dir.glob("before-recovery-*")
    cluster.nodes[0].environ["SAVED"] = str(saved)
    reader.type(page[RESTORING])
    assert inspect(cluster.nodes[0].data_dir) == before
