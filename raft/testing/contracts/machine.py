"""Contract tests for your state machine. Subclass them and run pytest.

::

    class TestCounter(StateMachineContract):
        commands = (b"1", b"-20", b"300")
        def make(self) -> Counter: ...          # a fresh machine

The class imports no test framework; each test calls :meth:`StateMachineContract.make` itself.
"""

from collections.abc import Sequence

from raft.ports.machine import StateMachine

CHUNK_BYTES = 7
"""A deliberately tiny chunk size, to check that state machines handle short reads."""


def take_snapshot(machine: StateMachine) -> bytes:
    """Return a snapshot of a state machine as bytes."""
    capture = machine.capture()
    chunks: list[bytes] = []
    try:
        capture.write(chunks.append)
    finally:
        capture.close()
    return b"".join(map(bytes, chunks))


def restore(machine: StateMachine, index: int, term: int, state: bytes) -> None:
    """Restore a snapshot into a state machine."""
    offset = 0

    def read(length: int) -> bytes:
        nonlocal offset
        chunk = state[offset : offset + min(length, CHUNK_BYTES)]
        offset += len(chunk)
        return chunk

    machine.restore(index, term, read)


class StateMachineContract:
    """The tests that every StateMachine must pass.

    :cvar commands: at least two sample commands, which should cover every kind that the state
        machine knows. Commands that depend on each other find more bugs.
    """

    commands: Sequence[bytes] = ()

    def make(self) -> StateMachine:
        """Return a new state machine."""
        raise NotImplementedError

    def state_of(self, machine: StateMachine) -> object:
        """Return a comparable state. Override this if equal states can serialize differently."""
        return take_snapshot(machine)

    def test_a_fresh_machine_has_applied_nothing(self) -> None:
        """A new state machine reports index 0 and term 0 as its last applied entry."""
        assert tuple(self.make().applied()) == (0, 0)

    def test_two_machines_agree(self) -> None:
        """The same entries give the same results and state, in one batch or one by one."""
        entries = self._entries(1)
        batched, stepped = self.make(), self.make()
        batched_results = list(batched.apply(entries))
        stepped_results = [result for entry in entries for result in stepped.apply([entry])]
        assert len(batched_results) == len(entries)
        assert batched_results == stepped_results
        assert self.state_of(batched) == self.state_of(stepped)
        assert tuple(batched.applied()) == tuple(stepped.applied()) == (len(entries), 3)

    def test_results_that_nobody_awaits(self) -> None:
        """``awaited=False`` may skip the results, but must produce the same state."""
        entries = self._entries(1)
        with_results, without_results = self.make(), self.make()
        with_results.apply(entries)
        assert len(without_results.apply(entries, awaited=False)) in (0, len(entries))
        assert self.state_of(without_results) == self.state_of(with_results)
        assert tuple(without_results.applied()) == tuple(with_results.applied())
        assert list(without_results.apply(self._entries(len(entries) + 1))) == list(
            with_results.apply(self._entries(len(entries) + 1))
        )

    def test_entries_of_rafts_own_move_the_index_only(self) -> None:
        """An entry without a command changes only the applied index."""
        machine = self.make()
        machine.apply(self._entries(1))
        before = self.state_of(machine)
        last = len(self.commands)
        assert len(machine.apply([(last + 1, 4, None), (last + 2, 4, None)])) == 2
        assert tuple(machine.applied()) == (last + 2, 4)
        assert self.state_of(machine) == before

    def test_a_snapshot_restores_the_state(self) -> None:
        """A restored machine matches the original, including after further commands."""
        original = self.make()
        restored = self.make()
        original.apply(self._entries(1))
        restored.apply(self._entries(1)[:1])
        last = len(self.commands)
        restore(restored, last, 3, take_snapshot(original))
        assert tuple(restored.applied()) == (last, 3)
        assert self.state_of(restored) == self.state_of(original)
        assert list(restored.apply(self._entries(last + 1))) == list(
            original.apply(self._entries(last + 1))
        )
        assert self.state_of(restored) == self.state_of(original)

    def test_a_snapshot_replaces_the_state(self) -> None:
        """Restoring a snapshot discards any data that isn't in it."""
        empty = self.make()
        restored = self.make()
        last = len(self.commands) + 1
        empty.apply([(index, 3, None) for index in range(1, last + 1)])
        restored.apply(self._entries(1))
        restore(restored, last, 3, take_snapshot(empty))
        assert self.state_of(restored) == self.state_of(empty), (
            "loading a snapshot must replace the state instead of merging with it"
        )

    def test_a_snapshot_shows_one_moment(self) -> None:
        """A snapshot excludes entries applied after it was captured."""
        machine = self.make()
        restored = self.make()
        reference = self.make()
        first = self._entries(1)[:1]
        later = self._entries(1)[1:]
        machine.apply(first)
        reference.apply(first)
        capture = machine.capture()
        machine.apply(later)
        chunks: list[bytes] = []
        capture.write(chunks.append)
        capture.close()
        assert (capture.index, capture.term) == (1, 3)
        restore(restored, 1, 3, b"".join(map(bytes, chunks)))
        assert self.state_of(restored) == self.state_of(reference)

    def test_a_checkpoint_does_not_promise_too_much(self) -> None:
        """``checkpoint()`` never returns an index beyond the last applied entry."""
        machine = self.make()
        machine.apply(self._entries(1))
        assert 0 <= machine.checkpoint() <= machine.applied()[0]

    def _entries(self, first: int) -> list[tuple[int, int, bytes | None]]:
        if len(self.commands) < 2:
            raise NotImplementedError("the contract needs at least two commands")
        return [(first + offset, 3, command) for offset, command in enumerate(self.commands)]
