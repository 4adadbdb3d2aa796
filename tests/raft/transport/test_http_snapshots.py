"""Tests for interrupted, canceled, and concurrent snapshot transfers over HTTP."""

import asyncio
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from typing import Any

import pytest

from raft.testing.contracts.transport_doubles import (
    MemorySource,
    bulk_message,
    control_message,
    snapshot_message,
    until,
)
from raft.transport.codec import SnapshotChunk
from raft.transport.http_client import HttpClient
from raft.transport.http_snapshot import SnapshotSender
from raft.transport.limits import HttpLimits

OpenWorld = Callable[..., AbstractAsyncContextManager[Any]]


async def test_a_stop_aborts_snapshots_dials_and_pending_requests(
    raw_peer: Any, single: Any
) -> None:
    async with raw_peer(None) as peer:
        transport, recorder = await single(peer.address)
        message = snapshot_message("a", "b")
        sending = asyncio.ensure_future(
            transport.send_snapshot(message, MemorySource(message.boundary, bytes(100_000)))
        )
        transport.send((control_message("a", "b", 1), bulk_message("a", "b", 1)))
        await until(lambda: len(peer.requests) == 3, "all have been sent")
        await transport.stop()
        with pytest.raises(OSError, match="stopped"):
            await sending
        assert recorder.lost == []
        with pytest.raises(OSError, match=r"no address|stopped"):
            await transport.send_snapshot(message, MemorySource(message.boundary, b""))


async def test_cancelling_the_caller_aborts_the_snapshot_transfer(
    raw_peer: Any, single: Any
) -> None:
    async with raw_peer(None) as peer:
        transport, _ = await single(peer.address)
        message = snapshot_message("a", "b")
        sending = asyncio.ensure_future(
            transport.send_snapshot(message, MemorySource(message.boundary, bytes(100_000)))
        )
        await until(lambda: peer.requests, "the first piece was sent")
        sending.cancel()
        with pytest.raises(asyncio.CancelledError):
            await sending
        assert transport._sender._tasks == set()
        await transport.stop()


async def test_half_received_snapshot_is_thrown_away(
    open_http_world: OpenWorld, tight_limits: HttpLimits
) -> None:
    async with open_http_world(tight_limits) as world:
        recorder = world.recorder("b")

        async def begin(term: int) -> None:
            message = snapshot_message("a", "b", term=term)
            source = MemorySource(message.boundary, bytes(500_000))
            gate = asyncio.Event()
            loop = asyncio.get_running_loop()

            def open_gate(offset: int) -> None:
                if offset >= 100_000:
                    loop.call_soon_threadsafe(gate.set)

            source.on_read = open_gate
            sending = asyncio.ensure_future(world.transport("a").send_snapshot(message, source))
            await asyncio.wait_for(gate.wait(), 60)
            sending.cancel()
            with pytest.raises(asyncio.CancelledError):
                await sending

        await begin(3)
        await begin(4)
        await until(lambda: len(recorder.sinks) == 2, "both have begun")
        # A short timeout from the start could have interrupted the transfers.
        world.transport("b")._receiver._limits = replace(tight_limits, snapshot_idle_seconds=0)
        await until(lambda: all(sink.aborted for sink in recorder.sinks), "both are thrown away")
        assert recorder.messages == []


async def test_older_snapshot_does_not_replace_a_newer_one(
    open_http_world: OpenWorld, tight_limits: HttpLimits
) -> None:
    async with open_http_world(tight_limits) as world:
        newer = snapshot_message("a", "b", term=4)
        older = snapshot_message("a", "b", term=3)
        source = MemorySource(newer.boundary, bytes(300_000))
        loop = asyncio.get_running_loop()
        outcomes: list[BaseException | None] = []

        def try_older(offset: int) -> None:
            """Block the newer snapshot's sender thread until the older one is rejected."""
            if offset == 100_000:
                older_source = MemorySource(older.boundary, bytes(300_000))
                attempt = asyncio.run_coroutine_threadsafe(
                    world.transport("a").send_snapshot(older, older_source), loop
                )
                outcomes.append(attempt.exception(timeout=30))

        source.on_read = try_older
        await world.transport("a").send_snapshot(newer, source)
        (outcome,) = outcomes
        assert isinstance(outcome, OSError)
        assert "409" in str(outcome)
        assert world.recorder("b").messages == [newer]
        assert len(world.recorder("b").sinks) == 1


async def test_losing_the_final_response_does_not_repeat_the_transfer(
    open_http_world: OpenWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    send_chunk = SnapshotSender._send_chunk

    async def lose_final_response(
        sender: SnapshotSender, client: HttpClient, version: int, chunk: SnapshotChunk
    ) -> tuple[int, bool]:
        offset, done = await send_chunk(sender, client, version, chunk)
        if done and chunk.data:
            monkeypatch.setattr(SnapshotSender, "_send_chunk", send_chunk)
            raise ConnectionResetError
        return offset, done

    monkeypatch.setattr(SnapshotSender, "_send_chunk", lose_final_response)
    async with open_http_world() as world:
        message = snapshot_message("a", "b")
        source = MemorySource(message.boundary, bytes(120_000))
        await world.transport("a").send_snapshot(message, source)
        assert world.recorder("b").messages == [message, message]
        assert len(world.recorder("b").sinks) == 1


async def test_a_snapshot_that_keeps_being_sent_is_stored_again(open_http_world: OpenWorld) -> None:
    """A node that declined the snapshot, as it does during startup, needs a new transfer."""
    async with open_http_world() as world:
        message = snapshot_message("a", "b")
        source = MemorySource(message.boundary, bytes(120_000))
        for _ in range(3):  # the second attempt looks like a retry after a lost response
            await world.transport("a").send_snapshot(message, source)
        assert [sink.size for sink in world.recorder("b").sinks] == [source.size] * 2
