"""Changes three keys, puts one obstacle on one of them, and predicts exactly what an undo does.

Random steps rarely produce a change in which only the middle key is locked, so this part lists the
combinations, and leaves only the keys' contents to chance.
"""

import json
from base64 import b64decode
from collections import Counter
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from itertools import count, product
from random import Random
from typing import Any, NamedTuple

import pytest

from service.domain.acl.records import TOKENS, row_id
from service.domain.commands import AclChange, KvDeleteTree, KvExpiring, KvLock, KvPut, TxnOperation
from service.domain.history import Purge, SetRetention, TrimHistory
from service.domain.origin import Origin
from service.domain.rollouts import RolloutPolicy, SetProtection
from service.features.history import undo as undo_plans
from service.features.history.routes import undoing
from service.store.rows import acl as acl_rows
from tests.tools.undo_model.world import PROD, State, Version, World, differing, require

FOLDER = PROD + "o/"
KEYS = FOLDER + "a", FOLDER + "m", FOLDER + "z"
INSIDE, OUTSIDE = FOLDER + "mm", PROD + "o0"
"""Bystanders whose names are as close as possible to a key's and to the folder's."""
SHARES = 4
TTL_MS = 60_000
REASON = "a test"
OK = "ok"

REVERTS = "revert", "forced revert"
ROLLBACKS = "rollback", "forced rollback", "key rollback"
REQUESTS = REVERTS + ROLLBACKS
ABORTS = "abort", "failure"
UNDOS = *REQUESTS, *ABORTS, "promotion"


def _all(undos: tuple[str, ...], outcome: str = OK) -> dict[str, str]:
    return dict.fromkeys(undos, outcome)


_OVERWRITTEN = _all(REQUESTS) | _all(ABORTS, "unconfirmed")
_OVERWRITTEN |= {"revert": "changed-since", "promotion": "withdrawn"}
OUTCOMES: dict[str, dict[str, str]] = {
    "nothing": _all(UNDOS),
    "new value": _OVERWRITTEN,
    "new flags": _OVERWRITTEN,
    "new TTL": _OVERWRITTEN,
    "deletion": _OVERWRITTEN,
    "write and back": _OVERWRITTEN,
    "old content again": _OVERWRITTEN | {"promotion": ""},
    "lock": _all(REQUESTS, "locked") | _all(ABORTS, "unconfirmed"),
    "released lock": _all(UNDOS),
    "purge": _all(REQUESTS, "values-gone") | _all(ABORTS, "unconfirmed"),
    "expiration": _all(REQUESTS + ABORTS),
    "almost expired": _all(REQUESTS + ABORTS),
    "purge and expiration": _all((*REVERTS, "abort")),
    "trimming": _all(REQUESTS, "history-gone") | _all((*ABORTS, "promotion")),
    "trimmed deletion": _all(ABORTS, "unconfirmed"),
    "restore": {"rollback": "changed-since", "forced rollback": OK, "revert": OK},
    "values not kept": {"promotion": "withdrawn"},
    "new child": {"revert": "needs-force", "forced revert": OK},
    "new parent": {"revert": "needs-force", "forced revert": OK},
    "read-only key": _all((*REQUESTS, "abort"), "forbidden"),
    "hidden keys": _all(REVERTS, "no-such-change"),
    "revoked token": _all(REQUESTS, "forbidden") | {"promotion": "withdrawn"},
    "protection": _all(REQUESTS, "protected"),
    "emergency": _all(REQUESTS),
    "protected TTL": _all(REQUESTS, "protected"),
    "size at the limit": _all(REVERTS),
    "size over the token's limit": _all(("revert", "forced rollback"), "too-large"),
    "size over the limit": _all(("revert", "forced rollback"), "too-large"),
}
"""What each kind of undo must do about each obstacle."""
WRITES = {name for name, outcomes in OUTCOMES.items() if outcomes.get("revert") == "changed-since"}
RACES = {"new value", "new flags", "deletion", "lock", "purge", "revoked token", "protection"}
"""These obstacles also appear between a request's checks and its command."""
ON_EVERY_KEY = {"new value", "lock", "purge", "read-only key", "values not kept", "expiration"}
"""These obstacles are tried on each key in turn, and the others on one."""


class Case(NamedTuple):
    obstacle: str
    undo: str
    key: str
    is_race: bool

    @property
    def outcome(self) -> str:
        if self.is_race and self.obstacle in WRITES and self.undo in {"rollback", "key rollback"}:
            return "changed-since"
        return OUTCOMES[self.obstacle][self.undo]


def cases() -> Iterator[Case]:
    """Yield every case, in a fixed order."""
    turns = count()
    for obstacle, outcomes in OUTCOMES.items():
        for undo, is_race in product(filter(outcomes.get, outcomes), (False, True)):
            if is_race and obstacle not in RACES:
                continue
            is_main = undo in {"revert", "abort", "promotion"} and not is_race
            keys = KEYS if is_main and obstacle in ON_EVERY_KEY else [KEYS[next(turns) % len(KEYS)]]
            yield from (Case(obstacle, undo, key, is_race) for key in keys)


def run(world: World, random: Random, seed: int) -> Counter[str]:
    """Check one seed's share of the cases."""
    tokens = _create_tokens(world)
    outcomes = Counter[str]()
    for case in [*cases()][seed % SHARES :: SHARES]:
        world.trace.append(str(case))
        with pytest.MonkeyPatch.context() as patch:
            _Trial(world, random, case, tokens, patch).run()
        outcomes[f"{case.undo} with an obstacle: {case.outcome}"] += 1
    return outcomes


def _create_tokens(world: World) -> dict[str, str]:
    """Return tokens that can write all of the folder, none of it, or all but one key."""
    writer = f'key_prefix "{FOLDER}" {{ policy = "write" }}'
    rules = {key: f'{writer} key "{key}" {{ policy = "read" }}' for key in KEYS}
    rules |= {"all": writer, "none": 'key_prefix "other/" { policy = "write" }'}
    return {
        name: world.acl.token(text, name.rpartition("/")[2])["SecretID"]
        for name, text in rules.items()
    }


class _Trial:
    """One case, from an empty folder."""

    def __init__(
        self,
        world: World,
        random: Random,
        case: Case,
        tokens: dict[str, str],
        patch: pytest.MonkeyPatch,
    ) -> None:
        self._world, self._random, self._case, self._patch = world, random, case, patch
        self._token = {
            "read-only key": tokens[case.key],
            "hidden keys": tokens["none"],
            "size at the limit": tokens["all"],
            "size over the token's limit": tokens["all"],
        }.get(case.obstacle, random.choice([tokens["all"], world.acl.secret]))
        if case.obstacle == "revoked token":
            created = world.acl.put("/v1/acl/token", {"Policies": [{"Name": "all"}]})[1]
            self._token, self._accessor = map(json.loads(created).get, ("SecretID", "AccessorID"))
        self._before_ms = world.now_ms
        self._disturbed = world.state
        """The keys after the last write that isn't the undo's."""

    def run(self) -> None:
        world, case = self._world, self._case
        world.propose(KvDeleteTree(PROD.encode()))
        edits = {key: self._choose_edit(key) for key in KEYS}
        world.trace.append(f"edits: {[*edits.values()]}")
        for key, edit in edits.items():
            self._write_old(key, edit)
        old, index = world.state, world.index
        world.now_ms += 1_000  # so that a time tells the change from the old values
        new = {key: _edited(old.get(key), edit, index) for key, edit in edits.items()}
        values = {key: it and it.value for key, it in new.items()}
        flags = {key: it.flags for key, it in new.items() if it}
        if case.undo in REQUESTS:
            self._check_request(old, index, world.write(values, flags))
        else:
            author = self._token if case.undo == "promotion" else None
            self._check_rollout(world.start_rollout(FOLDER, values, flags, author), old, new)
        world.now_ms += 1_000
        require(world.before_next_undo is None, "an undo never sends its command")
        world.propose(SetProtection(FOLDER.encode(), None, Origin(reason=REASON)))
        world.propose(SetRetention(rules={case.key.encode(): None}))
        if world.locked:
            self._lock("unlock")

    # The change

    def _choose_edit(self, key: str) -> str:
        """Choose what the change does to a key, among the edits that the obstacle needs."""
        obstacle, undo, target, _ = self._case
        edits = ["create", "delete", "value", "flags", "value with TTL", "delete with TTL"]
        edits += ["TTL"] * (undo in REQUESTS or key != target)
        if obstacle in {"protection", "emergency", "protected TTL"}:
            needs_ttl = obstacle == "protected TTL" and key == target
            edits = [it for it in edits if ("TTL" in it) == needs_ttl]
        if key == target:
            if "expir" in obstacle:
                edits = ["value with TTL"] + ["delete with TTL"] * (obstacle == "almost expired")
            elif obstacle in {"new child", "new parent"}:
                edits = ["delete"]
            elif undo == "promotion":
                edits = ["value", "flags"]
            elif obstacle not in {"nothing", "new value", "read-only key", "old content again"}:
                edits = [it for it in edits if not it.startswith("delete")]
            if obstacle == "purge":
                edits = ["value", "flags", "delete"]
        elif undo not in REQUESTS and key == KEYS[KEYS.index(target) - 1]:
            edits.remove("TTL")  # a rollout needs a change that instances can see
        return self._random.choice(edits)

    def _write_old(self, key: str, edit: str) -> None:
        value = self._random.choice([b"old", b"old", b"", b"large" * 2_000])
        put = KvPut(key.encode(), value, self._random.choice([0, 7, 2**63]))
        if edit != "create":
            self._world.propose(KvExpiring(put, TTL_MS) if "TTL" in edit else put)

    # The obstacle

    def _prepare(self, old: State) -> None:
        """Write the bystanders, and then add the obstacle or schedule it."""
        world, case = self._world, self._case
        world.write({INSIDE: b"bystander", OUTSIDE: b"bystander"})

        def disturb() -> None:
            # These must never get in the way, even of a rollback that has seen the folder.
            is_inside_harmless = case.undo not in {"rollback", "forced rollback"}
            if case.obstacle not in {"protection", "emergency", "protected TTL"}:
                world.write({OUTSIDE: b"2"} | ({INSIDE: b"2"} if is_inside_harmless else {}))
            self._disturbed = world.state

        def obstruct() -> None:
            disturb()
            self._obstruct(old)
            self._disturbed = world.state

        if case.is_race:
            world.before_next_undo = obstruct
        else:
            obstruct()
            world.before_next_undo = disturb if case.outcome == OK else None

    def _obstruct(self, old: State) -> None:
        world, (obstacle, _, key, _) = self._world, self._case
        if obstacle in WRITES:
            self._overwrite(old.get(key))
        elif obstacle.startswith("size"):
            self._limit_size()
        elif "lock" in obstacle:
            for verb in ["lock"] + ["unlock"] * (obstacle == "released lock"):
                self._lock(verb)
        elif obstacle in {"new child", "new parent"}:
            world.write({f"{key}/x" if obstacle == "new child" else FOLDER[:-1]: b"nested"})
        elif obstacle == "restore":
            snapshot = world.acl.call("GET", "/v1/snapshot?format=kvorum").body
            require(world.acl.put("/v1/snapshot", snapshot)[0] == 200, "a restore fails")
            world.propose(TrimHistory(world.now_ms))  # the leader then recounts the history's size
        elif obstacle == "values not kept":
            world.propose(SetRetention(rules={key.encode(): False}))
        elif obstacle == "revoked token":
            seen = acl_rows.last_index(world.fleet.read(acl_rows.indexes))
            world.propose(AclChange(seen, deletes=[row_id(TOKENS, self._accessor)]))
        elif obstacle in {"protection", "emergency", "protected TTL"}:
            policy = RolloutPolicy(["1"], 1_000, 1_000)
            world.propose(SetProtection(FOLDER.encode(), policy, Origin(reason=REASON)))
        else:
            self._forget()

    def _overwrite(self, old: Version | None) -> None:
        world, key = self._world, self._case.key
        now = world.state.get(key) or Version(b"", 0, None)
        put = KvPut(key.encode(), now.value, now.flags)
        match self._case.obstacle:
            case "new flags":
                world.write({key: now.value}, {key: now.flags + 2})
            case "new TTL":
                world.propose(KvExpiring(put, 2 * TTL_MS))
            case "deletion":
                world.write({key: None})
            case "old content again" if old and old.expires_ms:
                ttl_ms = old.expires_ms - world.now_ms
                world.propose(KvExpiring(KvPut(key.encode(), old.value, old.flags), ttl_ms))
            case "old content again":
                world.write({key: old and old.value}, {key: old.flags if old else 0})
            case obstacle:
                world.write({key: b"later"})
                if obstacle == "write and back":
                    world.propose(put)

    def _lock(self, verb: str) -> None:
        world, key = self._world, self._case.key
        now = world.state[key]
        world.propose(
            KvLock(TxnOperation(verb, key.encode(), now.value, now.flags, session=world.session))
        )

    def _limit_size(self) -> None:
        obstacle, undo, _, _ = self._case
        size = len(KEYS) + (undo in ROLLBACKS)  # a rollback covers a bystander too
        if obstacle != "size over the limit":
            self._patch.setattr(undoing, "SCOPED_TOKEN_KEYS_MAX", size - ("over" in obstacle))
        if obstacle != "size over the token's limit":
            self._catch_up()
            self._patch.setattr(undo_plans, "KEYS_MAX", size - ("over" in obstacle))

    def _catch_up(self) -> None:
        """Make the follower apply each entry under the same limits as the leader."""
        for worker in self._world.workers:
            self._world.catch_up(worker)

    def _forget(self) -> None:
        world, (obstacle, _, key, _) = self._world, self._case
        if "purge" in obstacle:
            world.propose(Purge(key.encode()))
        if "expir" in obstacle:
            world.now_ms = self._before_ms + TTL_MS - (obstacle == "almost expired")
        if obstacle == "trimmed deletion":
            world.write({key: None})
        if "trim" in obstacle:
            world.trim()

    # The undo

    def _check_request(self, old: State, before: int, change: int) -> None:
        world, case = self._world, self._case
        seen = world.index
        self._prepare(old)
        body: dict[str, Any] = {"Force": "forced" in case.undo}
        body["Emergency"] = case.obstacle in {"emergency", "protected TTL"}
        keys = [case.key] if case.undo == "key rollback" else [*KEYS]
        if case.undo in REVERTS:
            path, body["Index"] = "/v1/revert", change
        else:
            path, body["To"] = "/v1/rollback", before
            body |= {"Key": case.key} if case.undo == "key rollback" else {"Prefix": FOLDER}
            keys += [INSIDE] * ("Prefix" in body)
            # A forced rollback ignores this index.
            body["Seen"] = before if body["Force"] else world.index
            if case.obstacle == "restore":
                body["Seen"] = seen
            elif case.obstacle != "trimming" and self._random.random() < 0.3:
                body["To"] = datetime.fromtimestamp(self._before_ms / 1000, UTC).isoformat()

        def send(**more: Any) -> Any:
            headers = {"X_Change_Reason": REASON} | more.pop("headers", {})
            return world.post(path, body | more, self._token, **headers)

        state = world.state
        plan = send(DryRun=True)
        require(world.state == state, "a dry run changes keys")
        once = {"Idempotency_Key": f"undo-{change}"}
        result = send(headers=once)
        if case.obstacle.startswith("size"):
            self._catch_up()
        if not case.is_race:
            require(
                _outcome(plan) == case.outcome, f"a dry run has the wrong outcome: {_outcome(plan)}"
            )
        require(
            _outcome(result) == case.outcome,
            f"{case.undo} has the wrong outcome: {_outcome(result)}",
        )
        self._check_state(old if case.outcome == OK else self._disturbed, keys)
        if case.outcome != OK:
            return
        for document in [result] if case.is_race else [plan, result]:
            self._check_document(document, old, keys)
        if result["Count"]:
            self._check_history(result["Index"], change, REASON)
            require(send(headers=once)["Index"] == result["Index"], "a retry has a new result")
        if case.undo == "revert" and case.obstacle != "emergency":
            require(send() == "already-reverted", "a second revert isn't recognized")

    def _check_rollout(self, id_: str, old: State, new: dict[str, Version | None]) -> None:
        world, case = self._world, self._case
        promoted = {key: it for key, it in new.items() if it}
        if case.undo == "promotion":
            self._prepare(old)
            outcome = {"confirming": OK}.get(state := world.promote(id_), state)
            wanted = promoted
        else:
            require(world.promote(id_) == "confirming", "a rollout ends for no reason")
            promotion = world.changes[-1].at
            self._prepare(old)
            path = self._random.choice([f"{id_}/abort", f"abort?prefix={FOLDER}"])
            if case.undo == "failure":
                require(world.fail(id_) != "confirming", "the leader ignores a failure")
                path = f"{id_}/abort"  # the other route ignores a rollout that has ended
            response = world.post(f"/v1/rollouts/{path}", b"", self._token)
            state = world.rollout_state(id_)
            outcome = {"withdrawn": OK, "confirming": response}.get(state, state)
            is_honest = (_outcome(response) == OK) == (outcome == OK)
            require(is_honest, f"an abort misreports its outcome: {response}")
            if outcome == OK and case.obstacle != "trimming":
                self._check_history(world.changes[-1].at, promotion)
            wanted = old
        require(outcome == case.outcome, f"{case.undo} has the wrong outcome: {outcome}")
        self._check_state(wanted if outcome == OK else self._disturbed, KEYS)
        world.finish(id_)

    def _expected(self, wanted: State, keys: Sequence[str]) -> State:
        kept = {key: it for key, it in self._disturbed.items() if key not in keys}
        if wanted is not self._disturbed:
            wanted = self._world.live(wanted)
        return kept | {key: wanted[key] for key in keys if key in wanted}

    def _check_state(self, wanted: State, keys: Sequence[str]) -> None:
        """Require that ``keys`` are as wanted, unless expired, and that no others have changed."""
        expected, actual = self._expected(wanted, keys), self._world.state
        wrong = [
            f"{key} is {actual.get(key)!s:.99}, not {expected.get(key)!s:.99}"
            for key in differing(expected, actual)
        ]
        require(not wrong, f"{self._case.undo} leaves the wrong content: {wrong}")

    def _check_document(self, document: Any, old: State, keys: list[str]) -> None:
        expected = self._expected(old, keys)
        changed = differing(self._disturbed, expected)
        listed = {
            it["Key"]: None if it["New"] is None else b64decode(it["New"])
            for it in document["Keys"]
        }
        wanted = {key: expected[key].value if key in expected else None for key in changed}
        is_exact = document["Count"] == len(changed) and listed == wanted
        require(is_exact, f"{self._case.undo} lists the wrong keys: {[*listed]}, not {changed}")
        expired = sorted(set(keys) & old.keys() - expected.keys())
        require(document.get("Expired", []) == expired, "an undo misreports expired values")

    def _check_history(self, index: int, undone: int, reason: str = "") -> None:
        change = next(self._world.admin.changes(until=index))
        reverts = None if self._case.undo in ROLLBACKS else undone
        is_recorded = (change.index, change.reverts) == (index, reverts) and reason in change.reason
        require(is_recorded, f"{self._case.undo} is recorded wrongly: {change.summary}")


def _outcome(response: Any) -> str:
    return response if isinstance(response, str) else OK


def _edited(old: Version | None, edit: str, serial: int) -> Version | None:
    """Return a key's content after the change."""
    if edit.startswith("delete"):
        return None
    if old is None or edit.startswith("value"):
        return Version(b"new %d" % serial, old.flags if old else 3, None)
    return Version(old.value, old.flags + (edit == "flags"), None)
