"""The history API: attribution, permissions, timestamps, pagination, and errors."""

import json
from base64 import b64encode
from typing import Any

import pytest

from service.domain import codec
from service.domain.commands import KvDelete, KvPut
from service.domain.history import SetRetention, TrimHistory
from service.features.history import changes, past, undo
from tests.support.acl_admin import AclAdmin
from tests.support.api_worker import Worker

APP = 'key_prefix "app/" { policy = "write" } key "app/secret" { policy = "deny" }'


def get(worker: Any, uri: str, **more: Any) -> Any:
    """Send a GET that must succeed, and return its JSON."""
    reply = worker.call("GET", uri, **more)
    assert reply.status == 200, reply
    return json.loads(reply.body)


def post(worker: Any, uri: str, body: Any, **more: Any) -> tuple[int, Any]:
    """Send a POST, and return its status and JSON."""
    reply = worker.call("POST", uri, json.dumps(body).encode(), **more)
    assert reply.status == 200 or reply.headers["Content-Type"] == "application/problem+json"
    return reply.status, json.loads(reply.body)


def put_at(worker: Worker, stamp_ms: int, value: bytes) -> int:
    """Set the key ``k`` at a given timestamp, and return the index."""
    worker.agent.apply(codec.stamp(codec.encode(KvPut(b"k", value)), stamp_ms))
    return worker.agent.machine.applied_index


def test_change_record_shows_who_made_the_change_even_after_the_token_is_deleted(
    acl: AclAdmin,
) -> None:
    """It shows the token's description at the time of the change."""
    token = acl.token(APP)
    uri = f"/v1/acl/token/{token['AccessorID']}"
    headers = {"X_Change_Author": "zoë@laptop".encode().decode("latin-1"), "X_Change_Reason": "why"}
    for value in (b"first", b"second"):
        acl.put(uri, {"Description": value.decode(), "Policies": token["Policies"]})
        acl.call("PUT", "/v1/kv/app/k", value, token["SecretID"], **headers)
    acl.call("DELETE", uri)
    second, first = get(acl, "/v1/history/app/k")["revisions"]
    assert first["Actor"] == {"Accessor": token["AccessorID"], "Description": "first"}
    assert (second["Actor"]["Description"], second["Author"], second["Reason"]) == (
        "second",
        "zoë@laptop",
        "why",
    )
    assert len(get(acl, "/v1/changes?author=zo%C3%AB@laptop")["changes"]) == 2
    status, text = acl.get("/v1/changes")
    deletion = json.loads(text)["changes"][0]
    assert (status, deletion["Kind"], deletion["Keys"]) == (200, "acl", [])
    assert deletion["Summary"] == f"deleted the token {token['AccessorID']} (second)"
    assert token["SecretID"] not in text


@pytest.mark.gate
@pytest.mark.parametrize("limit", [1, 100])
def test_search_by_author_or_token_finds_each_visible_change_once(
    acl: AclAdmin, monkeypatch: pytest.MonkeyPatch, limit: int
) -> None:
    """Each request searches only a part of the history."""
    monkeypatch.setattr(changes, "SEARCH_CHANGES", 2)
    token = acl.token(APP)
    for number, author in enumerate(["ZOË", "Bob", "bobby", *"xxxxxx", "BOB"]):
        header = author.encode().decode("latin-1")
        acl.call("PUT", f"/v1/kv/app/{number}", b"1", token["SecretID"], X_Change_Author=header)
    acl.call("PUT", "/v1/kv/app/secret", b"1", X_Change_Author="hidden bob")

    def search(text: str, *secret: str) -> list[str]:
        pages = []
        start = ""
        while start is not None:
            uri = f"/v1/changes?by={text}&limit={limit}&start={start}"
            pages.append(json.loads(acl.call("GET", uri, b"", *secret).body))
            start = pages[-1]["next"]
        assert len(pages) > 2
        return [change["Author"] for page in pages for change in page["changes"]]

    assert search("bOb") == ["hidden bob", "BOB", "bobby", "Bob"]
    assert search("bOb", token["SecretID"]) == ["BOB", "bobby", "Bob"]
    assert search("o%C3%AB") == ["ZOË"]
    assert len(search(token["AccessorID"].upper())) == 10
    assert search("%25") == []


def test_rollback_to_the_first_revision_of_a_key_restores_its_first_value(worker: Worker) -> None:
    """The key must not be deleted instead."""
    first = worker.put("k", b"1")
    worker.put("k", b"2")
    assert post(worker, "/v1/rollback", {"Key": "k", "To": first, "Force": True})[0] == 200
    assert worker.call("GET", "/v1/kv/k?raw").body == b"1"


@pytest.mark.parametrize(
    ("moment", "expected"),
    [
        ("2001-09-09T01:46:39.999Z", (404, b"")),  # before the first change
        ("2001-09-09T01:46:40Z", (200, b"1")),
        ("2001-09-09t01:46:40.000000001z", (200, b"1")),
        ("2001-09-09T03:46:41%2B02:00", (200, b"1")),
        ("2001-09-09T03:46:41+02:00", (200, b"1")),  # the plus sign arrives as a space
        ("2001-09-08T23:46:41-02:00", (200, b"1")),
        ("2001-09-09T02:00:00Z", (200, b"1")),  # the cluster was down
        ("2001-09-10T00:00:00Z", (200, b"1")),  # the third leader's clock was behind the second's
        ("9999-12-31T23:59:59Z", (200, b"3")),
    ],
)
def test_read_at_a_timestamp_returns_the_last_value_written_before_it(
    worker: Worker, moment: str, expected: Any
) -> None:
    """Changes are ordered by index, even if their timestamps disagree."""
    for stamp_ms, value in ((10**12, b"1"), (10**12 + 10**9, b"2"), (10**12 + 10**7, b"3")):
        put_at(worker, stamp_ms, value)
    reply = worker.call("GET", f"/v1/kv/k?raw&at={moment}")
    assert (reply.status, reply.body) == expected
    assert "X-Kvorum-At" in reply.headers


@pytest.mark.parametrize(
    "uri",
    [
        "/v1/kv/k?at=",
        "/v1/kv/k?at=-1",
        "/v1/kv/k?at=999",
        "/v1/kv/k?at=9999999999999999999",
        "/v1/kv/k?at=2026-13-01T00:00:00Z",
        "/v1/kv/k?at=2026-01-01T00:00:00",
        "/v1/kv/k?at=%ff",
        "/v1/kv/k?at=1&index=3",
        "/v1/changes?since=999",
        "/v1/changes?start=x",
        "/v1/changes?limit=0",
        "/v1/history/",
        "/v1/diff?prefix=a",
        "/v1/diff?from=1&to=999",
    ],
)
def test_invalid_query_gets_400_with_a_reason(worker: Worker, uri: str) -> None:
    reply = worker.call("GET", uri)
    assert (reply.status, reply.headers["Content-Type"]) == (400, "application/problem+json")
    assert json.loads(reply.body)["detail"]


@pytest.mark.parametrize(
    "body",
    [
        {"Prefix": "", "To": 1, "Force": True},
        {"Prefix": "app", "To": 1, "Force": True},
        {"Prefix": "app/", "Key": "app/k", "To": 1, "Force": True},
        {"Prefix": "app/", "To": 1},
        {"Prefix": "app/", "To": -1, "Force": True},
        {"Prefix": "app/", "To": 1, "Seen": 999},
        {"Prefix": "app/", "To": 1, "Force": True, "DryRnu": True},
        [],
    ],
)
def test_a_bad_rollback_changes_nothing(worker: Worker, body: Any) -> None:
    """A rollback requires a prefix or key, a target index or time, and a concurrency guard."""
    worker.put("app/k")
    assert post(worker, "/v1/rollback", body)[0] == 400
    assert worker.call("GET", "/v1/kv/app/k").status == 200


def test_history_routes_reveal_nothing_about_keys_that_the_token_may_not_read(
    acl: AclAdmin,
) -> None:
    token = acl.token(APP)["SecretID"]
    acl.put("/v1/kv/app/k", b"1")
    since = acl.worker.agent.machine.applied_index
    acl.call("PUT", "/v1/kv/app/secret", b"s", X_Change_Reason="classified")
    hidden = since + 1
    missing = since + 2
    acl.worker.agent.apply(None)
    operations = [
        {"KV": {"Verb": "set", "Key": key, "Value": "Mg=="}} for key in ("app/k", "app/secret")
    ]
    acl.put("/v1/txn", operations)
    for uri in (
        "/v1/changes?limit=1",
        "/v1/changes?prefix=app/secret",
        f"/v1/changes?since={since}",
        f"/v1/diff?from={since}",
        "/v1/diff?prefix=app/&other=elsewhere/",
        f"/v1/kv/?recurse&at={hidden}",
        f"/v1/kv/?keys&at={hidden}",
    ):
        text = json.dumps(get(acl, uri, token=token))
        assert "secret" not in text
        assert "classified" not in text
    assert get(acl, "/v1/changes?limit=1", token=token)["next"] == str(since)
    for uri in ("/v1/history/app/secret", f"/v1/kv/app/secret?at={hidden}"):
        assert acl.call("GET", uri, token=token).status == 403
    answers = [post(acl, "/v1/revert", {"Index": at}, token=token) for at in (hidden, missing)]
    assert answers[0] == answers[1]
    assert post(acl, "/v1/revert", {"Index": missing + 1, "DryRun": True}, token=token)[0] == 403
    body = {"Prefix": "app/", "To": since, "DryRun": True}
    assert post(acl, "/v1/rollback", body, token=token)[0] == 403
    assert post(acl, "/v1/revert", {"Index": since, "Force": True}, token=token)[0] == 200


def test_request_without_permissions_triggers_no_history_search_by_timestamp(
    acl: AclAdmin, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A timestamp search may scan the whole history."""
    monkeypatch.setattr(past, "index_at", None)
    time = "2026-01-01T00:00:00Z"
    for uri in (f"/v1/changes?since={time}", f"/v1/diff?from={time}", f"/v1/kv/?keys&at={time}"):
        assert acl.get(uri, token="")[0] == 200
    assert post(acl, "/v1/revert", {"Index": time}, token="")[0] == 403


@pytest.mark.parametrize("request_line", ["DELETE /v1/history/app/k", "PUT /v1/retention"])
def test_purges_and_limits_need_a_management_token(acl: AclAdmin, request_line: str) -> None:
    """Write permission on every key isn't enough."""
    token = acl.token('key_prefix "" { policy = "write" } operator = "write"')["SecretID"]
    method, uri = request_line.split()
    assert acl.call(method, uri, b"{}", token).status == 403
    assert acl.call(method, uri, b"{}").status == 200


def test_revert_gets_409_and_names_the_key_if_a_later_write_changed_that_key(
    worker: Worker,
) -> None:
    """A forced revert succeeds and can itself be reverted."""
    worker.put("a", b"1")
    operations = [{"KV": {"Verb": "set", "Key": key, "Value": "Mg=="}} for key in "ab"]
    worker.call("PUT", "/v1/txn", json.dumps(operations).encode())
    change = worker.agent.machine.applied_index
    worker.put("b", b"3")
    status, problem = post(worker, "/v1/revert", {"Index": change})
    assert (status, problem["keys"]) == (409, ["b"])
    assert '"b"' in problem["detail"]
    _, done = post(worker, "/v1/revert", {"Index": change, "Force": True})
    assert get(worker, "/v1/kv/?keys") == ["a"]
    assert post(worker, "/v1/revert", {"Index": done["Index"]})[1]["Count"] == 2
    assert worker.call("GET", "/v1/kv/b?raw").body == b"3"


def test_a_repeated_revert_is_applied_once(worker: Worker) -> None:
    """A retry with the same idempotency key gets the original response."""
    body = {"Index": worker.put("a")}
    first = post(worker, "/v1/revert", body, Idempotency_Key="once")
    assert post(worker, "/v1/revert", body, Idempotency_Key="once") == first
    assert post(worker, "/v1/revert", body)[0] == 409


def test_rollback_of_too_many_keys_is_refused_and_changes_nothing(
    worker: Worker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A rollback is atomic, so it never stops halfway."""
    monkeypatch.setattr(undo, "KEYS_MAX", 2)
    for key in "abc":
        worker.put(f"app/{key}")
    assert post(worker, "/v1/rollback", {"Prefix": "app/", "To": 0, "Force": True})[0] == 413
    assert len(get(worker, "/v1/kv/?keys")) == 3


def test_change_with_many_keys_is_split_across_pages(
    worker: Worker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each page has one part, and all but the last part say that more follows."""
    monkeypatch.setattr(changes, "PART_KEYS_MAX", 2)
    for key in ("a", "b", "c:%FF", "d", "e"):
        worker.call("PUT", f"/v1/kv/{key}", b"v")
    since = worker.agent.machine.applied_index
    worker.call("DELETE", "/v1/kv/?recurse")
    parts = []
    start = ""
    while start is not None:
        page = get(worker, f"/v1/changes?since={since}&start={start}")
        parts = [*parts, *page["changes"]]
        start = page["next"]
    assert [(part["Index"], len(part["Keys"]), part.get("More")) for part in parts] == [
        (since + 1, 2, True),
        (since + 1, 2, True),
        (since + 1, 1, None),
    ]


def test_two_prefixes_are_compared_by_relative_keys(worker: Worker) -> None:
    """Equal keys are left out."""
    for key, value in {
        "dev/a": b"1",
        "dev/b": b"1",
        "prod/a": b"1",
        "prod/b": b"",
        "prod/c": b"2",
    }.items():
        worker.put(key, value)
    found = get(worker, "/v1/diff?prefix=dev/&other=prod/")["Keys"]
    assert [(difference["Key"], difference["Old"], difference["New"]) for difference in found] == [
        ("b", "MQ==", ""),
        ("c", None, "Mg=="),
    ]


def test_old_values_are_only_kept_while_the_retention_rule_allows_it(worker: Worker) -> None:
    """Changes are recorded either way, but they can't be reverted without the old value."""
    before = worker.put("k", b"0")
    worker.call("PUT", "/v1/retention", b'{"Values": [{"Prefix": "", "Keep": false}]}')
    disabled = worker.agent.machine.applied_index
    assert get(worker, "/v1/retention")["Values"] == [{"Prefix": "", "Keep": False}]
    first = worker.put("k", b"1")
    assert post(worker, "/v1/revert", {"Index": first})[0] == 410
    for index in (before, disabled):
        assert json.loads(worker.call("GET", f"/v1/kv/k?at={index}").body)["oldest"] == first
    worker.call("PUT", "/v1/retention", b'{"Values": [{"Prefix": "", "Keep": true}]}')
    worker.put("k", b"2")
    found = get(worker, "/v1/history/k")["revisions"]
    assert [difference.get("Value") for difference in found] == [
        b64encode(b"2").decode(),
        "MQ==",
        None,
    ]
    assert (found[-1]["Index"], found[-1]["Purged"]) == (before, True)


@pytest.mark.parametrize(
    ("trusted", "forwarded", "address"),
    [
        ("", "1.1.1.1", "10.0.0.1"),
        ("10.0.0.2", "1.1.1.1", "10.0.0.1"),
        ("10.0.0.0/8", "6.6.6.6, 1.1.1.1, 10.0.0.9", "1.1.1.1"),
        ("::1,10.0.0.1", "2001:db8::1", "2001:db8::1"),
        ("10.0.0.0/8", "<script>", "10.0.0.1"),
    ],
)
def test_forwarded_client_address_is_recorded_only_if_the_proxy_is_trusted(
    make_worker: Any, monkeypatch: pytest.MonkeyPatch, trusted: str, forwarded: str, address: str
) -> None:
    """A client can't forge its address."""
    worker = make_worker(api_trusted_proxies=trusted)
    monkeypatch.setattr("service.api.writes.greenlet_client", lambda _: "::ffff:10.0.0.1")
    worker.call("PUT", "/v1/kv/k", b"v", X_Forwarded_For=forwarded)
    assert get(worker, "/v1/changes")["changes"][0]["Address"] == address


def apply_at(worker: Worker, stamp_ms: int, *commands: Any) -> None:
    """Apply commands at a given timestamp."""
    for command in commands:
        worker.agent.apply(codec.stamp(codec.encode(command), stamp_ms))


def test_key_can_be_rolled_back_to_a_previous_value_older_than_the_retention_period(
    worker: Worker,
) -> None:
    """Trimming a later deletion of an unrelated key doesn't prevent this."""
    good = put_at(worker, 10**12, b"good")
    apply_at(worker, 10**12, KvPut(b"other", b""), KvDelete(b"other"))
    apply_at(worker, 2 * 10**12, TrimHistory(2 * 10**12))
    worker.put("k", b"bad")
    assert worker.call("GET", f"/v1/kv/?recurse&at={good}").status == 410
    assert worker.call("GET", f"/v1/kv/k?at={good - 1}").status == 410
    assert post(worker, "/v1/rollback", {"Key": "k", "To": good, "Force": True})[0] == 200
    assert worker.call("GET", "/v1/kv/k?raw").body == b"good"


def test_revert_by_timestamp_gets_410_if_the_change_is_no_longer_in_the_history(
    worker: Worker,
) -> None:
    """The request must not fall back to an older change that's still retained."""
    apply_at(worker, 1_000, KvPut(b"quiet", b""))
    for number in range(30):
        put_at(worker, 2_000 + number, b"%04d" % number * 100)
    apply_at(worker, 3_000, SetRetention(bytes_max=8_000), TrimHistory(0))
    assert post(worker, "/v1/revert", {"Index": "1970-01-01T00:00:02Z"})[0] == 410


def test_search_for_the_oldest_readable_index_never_runs_in_the_state_machine(
    worker: Worker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The search can scan the whole history, which would block other clients' writes."""
    first, second = worker.put("k", b"1"), worker.put("k", b"2")
    worker.call("DELETE", "/v1/history/k")
    search = past.oldest_readable

    def read_only(connection: Any, *more: Any) -> int:
        assert connection.execute("PRAGMA query_only").fetchone()[0]
        return search(connection, *more)

    monkeypatch.setattr(past, "oldest_readable", read_only)
    status, problem = post(worker, "/v1/rollback", {"Key": "k", "To": first, "Force": True})
    assert (status, problem["oldest"]) == (410, second)


def test_diff_still_works_after_an_unchanged_key_is_purged(worker: Worker) -> None:
    """The purged key had the same value on both sides of the diff."""
    before = worker.put("password", b"1")
    after = worker.put("k")
    worker.put("password", b"2")
    worker.call("DELETE", "/v1/history/password")
    assert [
        difference["Key"]
        for difference in get(worker, f"/v1/diff?from={before}&to={after}")["Keys"]
    ] == ["k"]
    assert worker.call("GET", f"/v1/diff?from={before}").status == 410


def test_comparison_says_that_keys_are_hidden(acl: AclAdmin) -> None:
    """A hidden prefix must not appear to be identical."""
    token = acl.token(APP)["SecretID"]
    reply = acl.call("GET", "/v1/diff?prefix=app/a/&other=prod/", token=token)
    assert reply.headers["X-Consul-Results-Filtered-By-ACLs"] == "true"
    refused = acl.call("GET", "/v1/kv/prod/k?at=1", token=token)
    assert (refused.status, refused.headers["Content-Type"]) == (403, "application/problem+json")
