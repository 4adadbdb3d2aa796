"""What a forked child uses after its parent, or another child, rejects or accepts a change."""

import os
from collections.abc import Callable

import pytest

from kvorum import Invalid
from kvorum.formats.values import TEXT, get_flags, tag_value
from kvorum.live.application import Application
from kvorum.live.canary import Candidate
from kvorum.live.models.fields import Keys
from kvorum.live.prefixes import Prefixes, Snapshot
from kvorum.live.relay import Relay
from kvorum.live.state import State
from kvorum.live.switch import SettingsSwitcher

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
    relay = Relay(switch, 3600)
    relay.start_sharing("test")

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
    os.pwrite(relay._file._descriptor, b"torn", 100)
    assert child() == "first"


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
