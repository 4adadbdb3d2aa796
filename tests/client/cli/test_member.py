"""Requests, output, and exit codes of ``kvorum member``."""

import io
import json
from collections.abc import Callable
from typing import Any

import pytest

Run = Callable[..., Any]
MEMBERS = {
    "cluster_id": "c1",
    "index": 7,
    "committed": True,
    "joint": False,
    "members": [
        {
            "id": "i1",
            "name": "n1",
            "address": "h1:8300",
            "suffrage": "voter",
            "leader": True,
            "promotion": None,
            "caught_up": None,
        },
        {
            "id": "i2",
            "name": "n2",
            "address": "h2:8300",
            "suffrage": "learner",
            "leader": False,
            "promotion": {"replaces": "i0"},
            "caught_up": False,
            "match_index": 5,
            "next_index": 6,
            "state": "replicate",
            "last_contact_ms": 40,
        },
    ],
}


def test_list_shows_every_member_field(node: Any, kvorum: Run) -> None:
    """Unknown values appear as dashes, JSON is passed through, and --stale reads locally."""
    node.members = MEMBERS
    lines = kvorum("member", "list").out.decode().splitlines()
    assert lines[1].split() == ["n1", "i1", "h1:8300", "voter", "yes", "-", "-", "-", "-", "-", "-"]
    shown = [
        "n2",
        "i2",
        "h2:8300",
        "learner",
        "no",
        "no",
        "5",
        "6",
        "replicate",
        "40",
        "ms",
        "ago",
        "voter,",
        "replacing",
        "i0",
    ]
    assert lines[2].split() == shown
    assert json.loads(kvorum("member", "list", "--stale", "-o", "json").out) == MEMBERS
    assert node.requests == [("GET", "/v1/cluster/members"), ("GET", "/v1/cluster/members?stale")]


@pytest.mark.parametrize(
    ("arguments", "request_", "body"),
    [
        (("add", "n4", "h4:1"), ("POST", ""), {"name": "n4", "address": "h4:1", "voter": True}),
        (
            ("add", "n4", "h4:1", "--learner"),
            ("POST", ""),
            {"name": "n4", "address": "h4:1", "voter": False},
        ),
        (
            ("replace", "n1", "n4", "h4:1", "--yes"),
            ("POST", ""),
            {"name": "n4", "address": "h4:1", "voter": True, "replaces": "n1"},
        ),
        (("promote", "n4"), ("POST", "/n4/promote"), None),
        (("demote", "n4"), ("POST", "/n4/demote"), None),
        (("remove", "n4", "--yes"), ("DELETE", "/n4"), None),
    ],
)
def test_each_change_sends_one_request_and_prints_the_members(
    node: Any,
    kvorum: Run,
    arguments: tuple[str, ...],
    request_: tuple[str, str],
    body: dict[str, Any] | None,
) -> None:
    """The updated member list goes to stdout and the confirmation to stderr."""
    node.members = MEMBERS
    ran = kvorum("member", *arguments, "-o", "json")
    assert (ran.code, json.loads(ran.out)) == (0, MEMBERS)
    assert arguments[1] in ran.err or arguments[2] in ran.err
    assert node.requests == [(request_[0], "/v1/cluster/members" + request_[1])]
    assert (json.loads(node.bodies[0]) if node.bodies[0] else None) == body


@pytest.mark.parametrize(
    ("command", "suffrage", "promotion", "description"),
    [
        ("add", "voter", None, "voter"),
        ("add --learner", "voter", None, "voter"),
        ("add", "learner", None, "learner"),
        ("add", "learner", {"replaces": None}, "learner; it will become a voter"),
        ("add", "learner", {"replaces": "i1"}, "learner; it will become a voter"),
        ("replace --yes n1", "voter", None, "voter"),
        ("replace --yes n1", "learner", {"replaces": None}, "learner; it will become a voter"),
        ("replace --yes n1", "learner", {"replaces": "i1"}, "learner; it will replace n1"),
    ],
)
def test_adding_a_node_describes_the_resulting_member(
    node: Any, kvorum: Run, *, command: str, suffrage: str, promotion: Any, description: str
) -> None:
    """The node may already be a member, or share its name with the member that it replaces."""
    namesake = MEMBERS["members"][0]
    added = {**namesake, "id": "i9", "suffrage": suffrage, "promotion": promotion}
    node.members = {"id": "i9", "members": [namesake, added, namesake | {"id": "i0"}]}
    ran = kvorum("member", *command.split(), "n1", "h1:8300")
    ending = " once it catches up" if promotion else ""
    assert (ran.code, ran.err) == (0, f"added: n1 as a {description}{ending}\n")


@pytest.mark.parametrize(
    ("arguments", "query", "ends"),
    [
        ((), "", (0, "n1 is now the leader\n")),
        (("n1",), "?to=n1", (0, "n1 is now the leader\n")),
        (("i1",), "?to=i1", (0, "n1 is now the leader\n")),
        (
            ("n2",),
            "?to=n2",
            (
                1,
                "n1 is now the leader, not n2, because an election intervened\n",
            ),
        ),
        (
            ("a&b/c",),
            "?to=a%26b%2Fc",
            (
                1,
                "n1 is now the leader, not a&b/c, because an election intervened\n",
            ),
        ),
    ],
)
def test_transfer_reports_the_new_leader(
    node: Any, kvorum: Run, arguments: tuple[str, ...], query: str, ends: tuple[int, str]
) -> None:
    """The command fails if a node other than the requested one becomes leader."""
    node.members = MEMBERS | {"id": "i1"}
    ran = kvorum("member", "transfer", *arguments, "-o", "json")
    assert (json.loads(ran.out), ran.code, ran.err) == (node.members, *ends)
    assert node.requests == [("POST", f"/v1/cluster/transfer{query}")]


@pytest.mark.parametrize(
    ("status", "outcome", "code"), [(409, "rejected", 1), (404, "rejected", 1), (500, "unknown", 9)]
)
def test_refusal_prints_the_detail_of_the_problem(
    node: Any, kvorum: Run, status: int, outcome: str, code: int
) -> None:
    """The raw JSON isn't shown, and an unknown outcome has its own exit code."""
    node.fail(
        status, json.dumps({"detail": "n4 is alive", "type": "urn:kvorum:problem:refused"}), outcome
    )
    ran = kvorum("member", "remove", "n4", "--yes")
    assert ran.code == code
    doubt = "; the outcome of the write is unknown" if code == 9 else ""
    told = f"http://{node.address} returned {status}: n4 is alive{doubt}"
    assert ran.err == f"kvorum: error: {told}\n"


@pytest.mark.parametrize("arguments", [("remove", "n4"), ("replace", "n4", "n5", "h5:1")])
@pytest.mark.parametrize(("typed", "code"), [("y\n", 0), ("\n", 130), (None, 2)])
def test_removing_a_member_shows_a_preview_and_asks_for_confirmation(
    *,
    node: Any,
    kvorum: Run,
    monkeypatch: pytest.MonkeyPatch,
    arguments: tuple[str, ...],
    typed: str | None,
    code: int,
) -> None:
    """Without a terminal, the command requires --yes."""
    terminal = io.StringIO(typed)
    monkeypatch.setattr(terminal, "isatty", lambda: typed is not None)
    monkeypatch.setattr("sys.stdin", terminal)
    node.documents["/v1/cluster/preview"] = {
        "possible": True,
        "summary": "n4 leaves the cluster.",
        "warnings": ["No voter may fail."],
        "before": {"voters": 3, "quorum": 2, "spare_voters": 1},
        "after": {"voters": 2, "quorum": 2, "spare_voters": 0},
    }
    ran = kvorum("member", *arguments)
    assert ran.err.startswith("n4 leaves the cluster.\nwarning: No voter may fail.\n")
    assert "Failure tolerance 1 0" in " ".join(ran.err.split())
    assert node.requests[0] == ("GET", f"/v1/cluster/preview?action={arguments[0]}&member=n4")
    assert (ran.code, len(node.requests)) == (code, 1 if code else 2)


def test_remove_fails_without_a_change_if_the_preview_says_it_is_impossible(
    node: Any, kvorum: Run
) -> None:
    """The error explains why."""
    node.documents["/v1/cluster/preview"] = {"possible": False, "summary": "Too few voters."}
    ran = kvorum("member", "remove", "n4")
    assert (ran.code, len(node.requests)) == (1, 1)
    assert "Too few voters. Nothing was changed." in ran.err


def test_a_member_that_is_being_replaced_is_marked(node: Any, kvorum: Run) -> None:
    old, new = MEMBERS["members"]
    node.members = {"members": [old, new | {"promotion": {"replaces": old["id"]}}]}
    lines = kvorum("member", "replace", "n1", "n2", "h2:8300", "--yes").out.decode().splitlines()
    assert lines[1].endswith("removed once n2 catches up")
