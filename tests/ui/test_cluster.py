"""Browser tests for the cluster overview, live, and members pages."""

import json
import re
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
import requests
from playwright.sync_api import expect

from tests.support.cluster import Cluster
from tests.support.polling import wait_until
from tests.support.ui.shop import Api
from tests.support.ui.tab import SCRIPT, Tab

pytestmark = pytest.mark.processes

FIXED_STREAM = """
const fetchFromNode = fetch;
const start = (stream) => stream.enqueue(new TextEncoder().encode(%s));
window.fetch = async (url, options) =>
  url.endsWith("/cluster/events")
    ? new Response(new ReadableStream({ start }))
    : fetchFromNode(url, options);
"""


def fix_stream(tab: Tab, overview: dict[str, Any], events: list[dict[str, Any]]) -> None:
    """Replace the tab's event stream with one overview and some events."""
    lines = [overview | {"type": "overview"}, {"type": "raft", "events": events}]
    text = "".join(f"{json.dumps(line)}\n" for line in lines)
    tab.page.add_init_script(FIXED_STREAM % json.dumps(text))


def shows_a_vote(tab: Tab) -> bool:
    """Whether the live page lists a vote. If not, cause another election.

    Nodes record messages only while a stream is open, and a stalled machine interrupts the stream.
    """
    with suppress(AssertionError):
        expect(tab.page.locator(".events")).to_contain_text(" votes for ", timeout=10_000)
        return True
    requests.post(f"{tab.url}/v1/cluster/transfer", timeout=20)
    return False


def test_pages_show_the_election_after_the_leader_is_killed(
    new_tab: Callable[..., Tab], cluster: Cluster
) -> None:
    """The followers' pages show the election. The leader's page links to them, and reconnects."""
    tabs = {node: new_tab(node.url, reduced_motion="reduce") for node in cluster.nodes}
    for tab in tabs.values():
        tab.open("live")
        tab.expect_text("How three nodes agree")
        tab.follow("Members")
        expect(tab.page.locator("td a[href^=http]")).to_have_count(3)
    # If the leader changes right now, the tabs have recorded that election instead.
    leader = cluster.leader()
    leader.kill()
    orphan = tabs.pop(leader)
    orphan.expect_text(f"{leader.name} isn't responding", "#banner")
    for node in tabs:
        link = orphan.page.locator("#banner").get_by_role("link", name=node.name)
        expect(link).to_have_attribute("href", f"{node.url}/ui/members")

    watcher = tabs[cluster.leader()]
    watcher.follow("Raft live")
    watcher.expect_text(" elected", ".milestones")
    wait_until(lambda: shows_a_vote(watcher), "the page shows the messages of an election")
    watcher.follow("Overview")
    watcher.expect_text(f"{leader.name} is down", ".problems")
    orphan.audit()

    leader.start()
    expect(orphan.page.locator("#banner")).to_be_empty()
    watcher.expect_text("All three nodes are healthy")


def test_election_replay_escapes_html_in_node_names(tab: Tab, api: Api) -> None:
    """Names, reasons, and addresses from nodes are all rendered as plain text."""
    overview = api.call("GET", "cluster/overview")
    own = overview["nodes"][0] | {"role": "follower"}
    other = own | {"name": SCRIPT, "url": "javascript:alert(1)"}
    down = own | {"name": "n3", "health": "down", "last_index": None}
    problem = dict.fromkeys(["node", "title", "detail", "remedy", "command"], SCRIPT)
    overview |= {"nodes": [own, other, down], "voters": 3, "quorum": 2}
    overview["problems"] = [problem | {"kind": "down", "severity": "down"}]
    overview["events"] = [{"kind": "elected", "node": SCRIPT, "at_ms": overview["at_ms"]}]
    events = [
        {"kind": "role", "node": SCRIPT, "role": "candidate", "reason": SCRIPT},
        {"kind": "vote-request", "node": SCRIPT, "to": "n1"},
        {"kind": "vote", "node": "n1", "to": SCRIPT, "granted": True},
        {"kind": "role", "node": SCRIPT, "role": "leader", "reason": SCRIPT},
    ]
    fix_stream(
        tab, overview, [event | {"at_ms": overview["at_ms"], "term": 90} for event in events]
    )
    tab.page.emulate_media(reduced_motion="reduce")

    tab.open("cluster")
    for part in (".nodes", ".cause", ".command", ".events", ".chart >> nth=0"):
        tab.expect_text(SCRIPT, part)
    tab.audit()
    tab.follow("Cluster")
    tab.follow("Members")
    expect(tab.page.locator("[href^=javascript]")).to_have_count(0)
    tab.audit()
    tab.follow("Raft live")
    tab.expect_text("Votes from before you opened this tab are not shown")
    tab.press(f"{SCRIPT} elected")
    tab.expect_text(f"{SCRIPT} starts the election for term 90", ".sentence")
    tab.expect_text("1 of 3 votes", ".ring")
    tab.press("Next")
    tab.expect_text(f"n1 votes for {SCRIPT}", ".sentence")
    tab.expect_text("2 of 3 votes", ".ring")
    tab.page.emulate_media(color_scheme="dark")
    tab.audit()
    tab.press("Play")
    tab.expect_text("wins the election", ".events")


def test_each_pre_vote_is_listed_once_with_its_reason(tab: Tab, api: Api) -> None:
    """The page only claims a timeout if the node reported one."""
    overview = api.call("GET", "cluster/overview")
    role = {"kind": "role", "role": "pre-candidate", "term": 89}
    request = {"kind": "pre-vote-request", "to": "n1", "term": 90}
    events = [
        request | {"node": "n2"},
        role | {"node": "n2", "reason": "leader disconnected"},
        request | {"node": "n2"},
        role | {"node": "n2", "role": "follower", "reason": "yielded to another candidate"},
        request | {"node": "n3"},
        role | {"node": "n2", "reason": "leader heartbeat timed out"},
        request | {"node": "n2"},
    ]
    fix_stream(tab, overview, [event | {"at_ms": overview["at_ms"]} for event in events])
    tab.page.emulate_media(reduced_motion="reduce")

    tab.open("live")
    steps = tab.page.locator(".events li")
    expect(steps).to_contain_text(["n2 times out", "n3 starts", "n2 yields", "n2 can't connect"])
    expect(steps).to_have_count(4)


def test_the_overview_shows_past_outages_and_its_chart_scale_ignores_outliers(
    tab: Tab, api: Api
) -> None:
    overview = api.call("GET", "cluster/overview")
    now_ms = overview["at_ms"]
    outage = {"kind": "outage", "node": "n1", "duration_ms": 42_000, "over": True}
    overview["events"] = [outage | {"at_ms": now_ms - 100_000}]
    overview["events"] += [{"kind": "started", "node": "n2", "at_ms": now_ms}] * 9
    point = {"reads": 1, "writes": 1, "read_p50_ms": None, "read_p99_ms": None, "write_p50_ms": 10}
    overview["traffic"]["points"] = [
        point | {"at_ms": now_ms - 5_000, "write_p99_ms": 7_000},
        point | {"at_ms": now_ms, "write_p99_ms": 100},
    ]
    fix_stream(tab, overview, [])
    tab.open("cluster")
    tab.expect_text("n1 couldn't accept writes for 42 s", ".lead")
    tab.expect_text("median 10 ms99th percentile 100 ms")
    median = tab.page.locator(".chart >> nth=2").locator("path.dotted:not(.dots)")
    expect(median).to_have_attribute("d", re.compile(r" 75\.00h0$"))
    tab.follow("Show all 10 events")
    tab.expect_text("n1 had no leader for 42 s", ".events")


def test_member_is_added_and_removed_with_a_preview(
    new_tab: Callable[..., Tab], tmp_path: Path
) -> None:
    """The new node is a learner, so no election can interfere."""
    cluster = Cluster(tmp_path, 1)
    try:
        cluster.start_all()
        first = cluster.nodes[0]
        second = cluster.new_joining_node("n2", first.url, KVORUM_JOIN_AS="by-hand")
        second.start()
        tab = new_tab(first.url)
        tab.open("members/remove?member=n1")
        tab.expect_text("Remove n1 (this node)", "h1")
        tab.expect_text("Can't make this change")
        tab.open("members/add")
        tab.type("Name", second.name)
        tab.type("address", second.peer)
        tab.expect_text(f"--name n2 --data-dir DIRECTORY --join {first.peer}", "form .command")
        tab.page.get_by_role("checkbox").press("Space")
        tab.press("Preview change")
        expect(tab.page.locator("tr:has-text('Voters') td")).to_have_text(["1", "1"])
        tab.audit()
        wait_until(lambda: "waiting to be added" in second.unready_reason(), "n2 waits to be added")
        tab.press("Add n2")
        tab.page.get_by_title("Remove n2").press("Enter")
        tab.type("to confirm", "n2")
        tab.press("Remove n2")
        tab.expect_text("n2 was removed")
        assert list(first.suffrages()) == ["n1"]
    finally:
        cluster.kill_all()


def test_a_user_can_replace_a_member_and_transfer_leadership_to_the_new_one(
    new_tab: Callable[..., Tab], tmp_path: Path
) -> None:
    """n3 replaces n2, and then leads. The long timeout prevents any other election."""
    cluster = Cluster(tmp_path, 1, {"KVORUM_RAFT_ELECTION_TIMEOUT_MS": "6000"})
    try:
        cluster.start_all()
        first = cluster.nodes[0]
        cluster.new_joining_node("n2", first.url).start()
        third = cluster.new_joining_node("n3", first.url, KVORUM_JOIN_AS="by-hand")
        third.start()
        wait_until(lambda: first.suffrages().get("n2") == "voter", "n2 has a vote")
        wait_until(lambda: "waiting to be added" in third.unready_reason(), "n3 waits to be added")
        tab = new_tab(first.url, reduced_motion="reduce")
        tab.open("members")
        # This link appears when n2 is healthy, and moves the other links of the row.
        expect(tab.page.get_by_title("Transfer leadership to n2")).to_be_visible()
        tab.page.get_by_title("Replace n2").press("Enter")
        tab.type("Name", third.name)
        tab.type("address", third.peer)
        tab.press("Preview change")
        expect(tab.button("Replace n2")).to_be_disabled()
        tab.type("to confirm", "n2")
        tab.press("Replace n2")
        tab.expect_text("n3 will replace n2")
        wait_until(lambda: first.suffrages() == {"n1": "voter", "n3": "voter"}, "n2 is replaced")
        wait_until(third.ready, "n3 is ready")
        expect(tab.page.locator("tbody th")).to_have_text(["n1(this node)", "n3"])
        # n3's first status report can predate its readiness, and would briefly block a transfer.
        expect(tab.page.locator("tbody tr").last).to_contain_text("follower")

        tab.page.get_by_title("Transfer leadership to n3").press("Enter")
        tab.expect_text("n3 will become the leader")
        tab.press("Transfer leadership to n3")
        tab.expect_text("Transferred leadership to n3")
        assert cluster.leader() is third
    finally:
        cluster.kill_all()


def test_the_page_shows_no_log_as_lagging_while_there_is_no_leader(tab: Tab) -> None:
    """A node that was polled earlier must not appear to be missing a committed entry."""
    draw = """async (leader) => {
      const { logs } = await import(new URL("static/live/logs.js", document.baseURI));
      const nodes = [{ name: "a", last_index: 9 }, { name: "b", last_index: 8 }];
      const scene = { nodes, leader, leader_since_ms: 1, last_index: 9, commit_index: 9 };
      return logs(scene).textContent;
    }"""
    tab.open("live")
    assert tab.page.evaluate(draw, "a").endswith("1 behind")
    assert tab.page.evaluate(draw, None).endswith("?at least 8")


def test_log_entries_show_their_term(tab: Tab, api: Api) -> None:
    """The term of a new entry reaches the page from the node's real log."""
    api.put({"raft-live/term": b"1"})
    term = api.call("GET", "cluster/overview")["term"]
    tab.open("live")
    expect(tab.page.locator(".cells .committed small").last).to_have_text(f"term {term}")


def test_a_former_leaders_conflicting_entry_is_not_shown_as_committed(tab: Tab) -> None:
    """Index 9 was committed in term 3, so the entry from term 2 will be overwritten."""
    uncommitted = """async () => {
      const { logs } = await import(new URL("static/live/logs.js", document.baseURI));
      const nodes = [
        { name: "a", last_index: 9, commit_index: 8, log_tail: [{ index: 9, term: 2 }] },
        { name: "b", last_index: 9, commit_index: 9, log_tail: [{ index: 9, term: 3 }] },
      ];
      const scene = { nodes, leader: "b", leader_since_ms: 1, last_index: 9, commit_index: 9 };
      return [...logs(scene).querySelectorAll(".cells .uncommitted")].map((cell) => cell.title);
    }"""
    tab.open("live")
    assert tab.page.evaluate(uncommitted) == ["Index 9, term 2"]


def test_the_quickstart_on_a_phone_from_the_first_key_to_a_lost_quorum(
    new_tab: Callable[..., Tab], cluster: Cluster
) -> None:
    """Nothing nags about applications or rollouts, and no request on a key page needs a leader."""
    survivor, *others = cluster.nodes
    Api(survivor).wait_for_history()
    survivor.store("greeting", b"hello")
    tab = new_tab(survivor.url, viewport={"width": 390, "height": 800})
    tab.open("")
    tab.expect_text("Raft live", ".shortcuts")
    expect(tab.page.locator(".first-steps")).to_be_hidden()
    tab.follow("Browse keys")
    tab.follow("greeting")
    tab.follow("Edit")
    tab.type("Value", "hi")
    tab.press("Review change")
    tab.expect_text("Save greeting")
    expect(tab.page.locator(".release")).not_to_contain_text("Rollout")

    for node in others:
        node.kill()
    tab.expect_text("2 down", "#marks")
    logo, search = (tab.page.locator(part).bounding_box() for part in (".brand", "#search"))
    assert search["y"] < logo["y"] + logo["height"]
    responses = []
    tab.page.on("response", lambda response: responses.append((response.status, response.url)))
    tab.open("keys/greeting")
    tab.expect_text("hello", ".value")
    assert [url for status, url in responses if status >= 500] == []
