"""What a forked child uses after its parent, or another child, rejects or accepts a change."""

import os
import random
from collections.abc import Callable

import pytest

from kvorum import Invalid
from kvorum.formats.values import TEXT, get_flags, tag_value
from kvorum.live.application import Application
from kvorum.live.candidate import Candidate
from kvorum.live.lifecycle.shared_file import SharedFile
from kvorum.live.models.fields import Keys
from kvorum.live.prefixes import Prefixes, Snapshot
from kvorum.live.relay import Relay
from kvorum.live.relay_file import RelayFile, Shared
from kvorum.live.state import State
from kvorum.live.switch import Offer, SettingsSwitcher

pytestmark = pytest.mark.filterwarnings("ignore:.*use of fork.*:DeprecationWarning")


class Database(Application[str]):
    """An application with one setting and one callback."""

    def __init__(self) -> None:
        self.callback: Callable[[str, str], object] = connect

    def parse(self, keys: Keys) -> str:
        return keys["database"].decode()

    def apply(self, old: str, new: str) -> None:
        if not self.defers_callbacks:
            self.callback(old, new)


def connect(_old: str, new: str) -> None:
    """Reject one value."""
    if new == "bad":
        raise Invalid("database", "is unreachable")


def stored(revision: int, value: str) -> Snapshot:
    """Return the keys at a revision."""
    return Snapshot("c", revision, revision, {"shop/database": value.encode()})


def start(application: Database) -> SettingsSwitcher[str]:
    """Return a process that's running the first revision."""
    first = State("first", {"database": b"first"}, "cluster", stored(1, "first"))
    return SettingsSwitcher(Prefixes("shop/"), application, first, None)


def fork(function: Callable[[], object]) -> Callable[[], str]:
    """Fork now. Return a function that has the child call ``function``, and returns the result."""
    (wait, resume), (receive, send) = os.pipe(), os.pipe()
    if not (pid := os.fork()):
        try:
            os.close(resume)
            os.read(wait, 1)
            os.write(send, str(function()).encode())
        finally:
            os._exit(0)

    def finish() -> str:
        os.write(resume, b".")
        os.waitpid(pid, 0)
        for descriptor in wait, resume, send:
            os.close(descriptor)
        with os.fdopen(receive) as result:
            return result.read()

    return finish


def share(switch: SettingsSwitcher[str]) -> tuple[Relay, Callable[[], Callable[[], str]]]:
    """Share a process's settings. Also return a function that forks a child that follows them."""
    relay = Relay(switch, "test", 3600)
    relay.start_sharing()

    def read() -> str:
        relay.start_following()
        switch.mute()
        relay.follow()
        return switch.state.value

    return relay, lambda: fork(read)


@pytest.mark.parametrize(
    ("ending", "expected"),
    [("none", "canary"), ("promoted", "canary"), ("aborted", "first"), ("parent froze", "first")],
)
def test_a_child_keeps_canary_values_only_while_they_stand(ending: str, expected: str) -> None:
    relay, new_child = share(switch := start(Database()))
    switch.offer(stored(1, "first"), Candidate("7", 1, {"shop/database": b"canary"}))
    child = new_child()
    if ending == "parent froze":
        relay._lease_seconds = 0
        relay.renew()
    elif ending != "none":
        switch.offer(stored(2, expected), None)
    assert child() == expected


@pytest.mark.parametrize(("value", "expected"), [("good", "good"), ("bad", "first")])
def test_a_child_forked_during_a_callback_follows_its_verdict(value: str, expected: str) -> None:
    switch, children = start(application := Database()), []
    _, new_child = share(switch)

    def callback(old: str, new: str) -> None:
        children.append(new_child())
        connect(old, new)

    application.callback = callback
    switch.offer(stored(2, value), None)
    assert children[0]() == expected


def test_a_child_gets_a_canarys_deletions_and_type_tags() -> None:
    relay, _ = share(switch := start(Database()))

    def read() -> object:
        relay.start_following()
        switch.mute()
        relay.follow()
        return {key: get_flags(value) for key, value in switch.state.keys.items()}

    child = fork(read)
    keys = {"shop/database": tag_value(b"1", TEXT), "shop/old": b""}
    changes = {"shop/old": None, "shop/new": tag_value(b"2", TEXT)}
    switch.offer(Snapshot("c", 2, 2, keys), Candidate("7", 1, changes))
    assert child() == str({"database": TEXT, "new": TEXT})


def test_a_child_ignores_a_record_that_is_only_partly_written() -> None:
    relay, new_child = share(switch := start(Database()))
    child = new_child()
    switch.offer(stored(2, "second"), None)
    os.pwrite(relay._file._file._descriptor, b"torn", 80)
    assert child() == "first"


@pytest.mark.parametrize("seed", range(20))
def test_a_child_gets_exactly_its_parents_keys_after_any_changes(seed: int) -> None:
    """The file usually holds differences, and is sometimes rewritten."""
    rng = random.Random(seed)
    file = SharedFile.create("test")
    parent, child = RelayFile(file), RelayFile(file)
    keys = {f"shop/{number}": b"x" * 200 for number in range(50)}
    for revision in range(1, 60):
        keys = dict(keys)
        for _ in range(rng.choice([1, 1, 1, 30])):
            key, value = f"shop/{rng.randrange(60)}", rng.choice([b"", b"x" * 200, b"y" * 200])
            keys[key] = tag_value(value, rng.choice([0, TEXT]))
            keys.pop(f"shop/{rng.randrange(120)}", None)
        offer = Offer(Snapshot("c", revision, revision, keys), None, "cluster")
        assert parent.write(Shared(offer, None, None, 0, is_cut_off=False))
        if rng.random() < 0.5:
            assert child.read().stored == RelayFile(file).read().stored == offer


def test_sharing_a_change_does_not_write_the_other_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    """Every process does this, since it can't tell whether it has children."""
    share(switch := start(Database()))
    files = {f"shop/files/{number}": b"%1000d" % number for number in range(3000)}
    switch.offer(Snapshot("c", 2, 2, files | {"shop/database": b"second"}), None)
    written: list[int] = []
    pwrite = os.pwrite
    monkeypatch.setattr(os, "pwrite", lambda *args: written.append(len(args[1])) or pwrite(*args))
    switch.offer(Snapshot("c", 3, 3, files | {"shop/database": b"third"}), None)
    assert 0 < sum(written) < 2000


def test_a_new_worker_goes_back_to_the_last_settings_that_a_worker_accepted() -> None:
    """Callbacks that saw the rejected value undo it, and the others catch up without it."""
    switch = start(application := Database())
    application.defers_callbacks = True

    def start_worker() -> object:
        application.defers_callbacks = False
        before: list[str] = []
        after: list[str] = []
        switch.catch_up(
            lambda _, new: before.append(new), connect, lambda _, new: after.append(new)
        )
        return switch.state.value, switch.status.rejected is not None, before, after

    switch.offer(stored(2, "second"), None)
    assert fork(start_worker)() == str(("second", False, ["second"], ["second"]))
    for revision in range(3, 30):
        switch.offer(stored(revision, "bad"), None)
    assert switch.accepted.last.value == "second"
    assert fork(start_worker)() == str(("second", True, ["bad", "second"], ["second"]))


def test_a_late_callback_cannot_undo_settings_that_are_already_in_use() -> None:
    switch = start(Database())
    switch.offer(stored(2, "second"), None)
    switch.catch_up(lambda old, _new: connect(old, "bad"))
    assert (switch.state.value, switch.status.rejected is not None) == ("second", True)
