"""Blocking queries wake up only when their own result changes."""

import random
from collections.abc import Callable
from functools import partial
from typing import Any

import gevent
import pytest

from service.api.reads import blocking as module
from service.api.reads.consistency import Freshness
from service.api.reads.queries import KEY, NAMES, Query
from service.domain import codec, commands
from service.ipc import protocol

LONG = "wait=60s"
INTERLEAVINGS = 4_000


def wait(worker: Any, uri: str, app: Any = None) -> Any:
    """Send a blocking query and return once it's waiting or finished."""
    job = gevent.spawn(worker.call, "GET", uri, app=app)
    until_it_waits(worker, job)
    return job


def until_it_waits(worker: Any, job: Any) -> None:
    """Wait until a blocking query has been evaluated once or has finished."""
    waiting = set()
    original = module.Latch.wait

    def note(latch: Any, seconds: float) -> Any:
        waiting.add(gevent.getcurrent())
        return original(latch, seconds)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(module.Latch, "wait", note)
        worker.until(lambda: job.ready() or job in waiting)


def settle(worker: Any) -> None:
    """Wait until all change notifications have been handled."""
    worker.client.barrier()
    gevent.sleep(0.02)


@pytest.mark.parametrize(
    ("uri", "write"),
    [
        ("a", ("PUT", "a", b"new")),
        ("a", ("PUT", "a?flags=7", b"v")),
        ("a", ("DELETE", "a", None)),
        ("a", ("DELETE", "?recurse", None)),
        ("t/a", ("DELETE", "t?recurse", None)),
        ("t/?recurse", ("PUT", "t/b", b"v")),
        ("t/?recurse", ("DELETE", "t/a", None)),
        ("t/?keys&separator=/", ("PUT", "t/a", b"new")),
        ("t/?keys", ("DELETE", "t/a?recurse", None)),
        ("t/a?keys", ("DELETE", "t?recurse", None)),
        ("?recurse", ("PUT", "zz", b"v")),
        ("none", ("PUT", "none", b"v")),
        ("none/?keys", ("PUT", "none/x", b"v")),
        ("a?stale", ("PUT", "a", b"new")),
        ("a?consistent&raw", ("PUT", "a", b"new")),
    ],
)
def test_query_returns_when_its_result_changes(
    worker: Any, uri: str, write: tuple[str, str, bytes | None]
) -> None:
    for key in ("a", "t/a"):
        worker.put(key)
    path = f"/v1/kv/{uri}"
    index = worker.index(path)
    job = wait(worker, f"{path}{'&' if '?' in path else '?'}index={index}&{LONG}")
    assert not job.ready()
    method, target, body = write
    assert worker.call(method, f"/v1/kv/{target}", body).body == b"true"
    worker.until(job.ready)
    assert int(job.value.headers["X-Consul-Index"]) > index
    assert job.value == worker.call("GET", path)
    assert worker.blocking.waiting == 0


@pytest.mark.parametrize(
    ("uri", "write"),
    [
        ("a", ("PUT", "a", b"v")),
        ("a", ("PUT", "a?cas=1", b"new")),
        ("a", ("PUT", "b", b"v")),
        ("a", ("DELETE", "a/?recurse", None)),
        ("t/?recurse", ("PUT", "u", b"v")),
        ("t/?recurse", ("PUT", "t", b"v")),
        ("t/?keys", ("DELETE", "u?recurse", None)),
        ("none", ("PUT", "other", b"v")),
    ],
)
def test_query_keeps_waiting_if_its_result_is_unchanged(
    worker: Any, uri: str, write: tuple[str, str, bytes | None]
) -> None:
    for key in ("a", "t/a", "u"):
        worker.put(key)
    path = f"/v1/kv/{uri}"
    job = wait(worker, f"{path}{'&' if '?' in path else '?'}index={worker.index(path)}&{LONG}")
    method, target, body = write
    worker.call(method, f"/v1/kv/{target}", body)
    settle(worker)
    assert not job.ready()
    worker.fast.release()
    worker.until(job.ready)


@pytest.mark.parametrize("query", ["", "&keys"])
def test_disconnect_ends_only_that_clients_query(worker: Any, query: str) -> None:
    worker.put("a")
    uri = f"/v1/kv/a?index={worker.index('/v1/kv/a')}&{LONG}{query}"
    gone = wait(worker, uri)
    stays = wait(worker, uri)
    worker.fast.on_disconnect(gevent.getcurrent())
    worker.fast.on_disconnect(gone)
    worker.fast.on_disconnect(gone)
    worker.until(gone.ready)
    assert gone.value.status == 200
    settle(worker)
    assert not stays.ready()
    assert worker.blocking.waiting == 1
    worker.fast.release()
    worker.until(stays.ready)
    worker.fast.on_disconnect(stays)
    assert worker.blocking._waiters == {}


@pytest.mark.parametrize("offset", [-1, -2])
def test_query_with_an_old_index_returns_at_once(worker: Any, offset: int) -> None:
    """A missing key uses the index of the whole KV table."""
    index = worker.put("a")
    reply = worker.call("GET", f"/v1/kv/a?index={index + offset}&{LONG}")
    assert reply.headers["X-Consul-Index"] == str(index)
    assert worker.call("GET", f"/v1/kv/none?index={index + offset}&{LONG}").status == 404
    assert worker.blocking.waiting == 0


@pytest.mark.parametrize(
    ("uri", "status"), [("a?raw", 200), ("t?keys", 200), ("none", 404), ("none?recurse", 404)]
)
def test_timeout_returns_the_unchanged_result(worker: Any, uri: str, status: int) -> None:
    worker.put("a")
    worker.put("t")
    path = f"/v1/kv/{uri}"
    plain = worker.call("GET", path)
    assert plain.status == status
    reply = worker.call(
        "GET", f"{path}{'&' if '?' in path else '?'}index={worker.index(path) + 1000}&wait=20ms"
    )
    assert reply == plain


def test_wait_has_a_default_a_maximum_and_jitter(
    worker: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    waits: list[float] = []
    monkeypatch.setattr(random, "random", lambda: 1.0)
    monkeypatch.setattr(module.Latch, "wait", lambda _, seconds: waits.append(seconds))
    index = worker.put("a")
    for given in ("", "&wait=0", "&wait=-1s", "&wait=1h", "&wait=16s"):
        worker.call("GET", f"/v1/kv/a?index={index}{given}")
    assert waits == [seconds * 17 / 16 for seconds in (300, 300, 300, 600, 16)]


def test_identical_queries_share_one_read(worker: Any) -> None:
    index = worker.put("a")
    jobs = [wait(worker, f"/v1/kv/a?index={index}&{LONG}") for _ in range(20)]
    patient = wait(worker, f"/v1/kv/a?index={index + 1000}&{LONG}")
    reads = []
    get = worker.reader.get
    worker.reader.get = lambda key: (reads.append(key), get(key))[1]
    worker.call("PUT", "/v1/kv/a", b"new")
    gevent.joinall(jobs, timeout=30, raise_error=True)
    assert reads == [b"a"]
    assert {job.value.body for job in jobs} == {worker.call("GET", "/v1/kv/a").body}
    assert not patient.ready()
    worker.fast.release()
    worker.until(patient.ready)


@pytest.mark.gate
def test_waking_many_queries_does_not_block_other_requests(worker: Any) -> None:
    """Queries are woken in small groups, so that new requests can run in between."""
    index = worker.put("a")
    uri = f"/v1/kv/a?index={index}&{LONG}"
    # Skip the sockets, because gevent decides when to poll them by the clock.
    jobs = [wait(worker, uri, app=worker.fast) for _ in range(4 * module.WAKE_BATCH_SIZE)]
    others: list[Any] = []

    def come(_: Any) -> None:
        if not others:
            others.append(gevent.spawn(lambda: sum(job.ready() for job in jobs)))

    for job in jobs:
        job.rawlink(come)
    worker.call("PUT", "/v1/kv/a", b"new")
    gevent.joinall(jobs, timeout=30, raise_error=True)
    assert 0 < others[0].get(timeout=30) <= 2 * module.WAKE_BATCH_SIZE
    assert {job.value.status for job in jobs} == {200}


def test_shutdown_answers_all_waiting_queries(worker: Any) -> None:
    index = worker.put("a")
    jobs = [
        wait(worker, f"/v1/kv/{uri}index={index}&{LONG}") for uri in ("a?", "?recurse&", "none?")
    ]
    assert not any(job.ready() for job in jobs)
    worker.fast.release()
    gevent.joinall(jobs, timeout=30, raise_error=True)
    assert [job.value.status for job in jobs] == [200, 200, 404]
    assert worker.call("GET", f"/v1/kv/a?index={index}&{LONG}").status == 200


MOMENTS = (
    "at once",
    "watching",
    "watched",
    "before evaluating",
    "evaluated",
    "waiting",
    "evaluated anew",
)


class WriteInjector:
    """Injects a write at a random point in a blocking query.

    :ivar moment: One of :data:`MOMENTS`, or empty once the write has happened.
    """

    def __init__(self, worker: Any, rng: random.Random) -> None:
        self.moment = ""
        self._nudged = False
        self._worker = worker
        self._rng = rng
        reads = worker.blocking._reads
        client = worker.client
        reads.read = partial(self._evaluate, reads.read)
        reads.local = partial(self._evaluate, reads.local)
        client.subscribe = partial(self._subscribe, client.subscribe)

    def draw(self) -> str:
        """Pick the next injection point. A subscribed worker doesn't subscribe again."""
        begun = {"watching", "watched"} if self._worker.blocking._subscribed else set()
        self.moment = self._rng.choice([moment for moment in MOMENTS if moment not in begun])
        return self.moment

    def reach(self, here: str) -> None:
        """Write if this is the chosen point, yielding to other greenlets before or after."""
        if here != self.moment or (here == "evaluated anew" and not self._nudged):
            return
        self.moment = ""
        self._nudged = False
        for _ in range(self._rng.randrange(3)):
            gevent.sleep(0)
        value = b"%d" % self._rng.getrandbits(64)
        self._worker.agent.apply(codec.stamp(codec.encode(commands.KvPut(b"a", value)), 1))
        for _ in range(self._rng.randrange(8)):
            gevent.sleep(0)

    def nudge(self) -> None:
        """Trigger a reevaluation if the injection point requires one."""
        if (
            self.moment == "evaluated anew"
            and not self._nudged
            and self._worker.blocking._subscribed
        ):
            self._nudged = True
            self._worker.agent.announce(protocol.Changed(99, [b"a"], []))

    def _evaluate(self, evaluate: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        self.reach("before evaluating")
        result = evaluate(*arguments, **options)
        self.reach("evaluated")
        self.reach("evaluated anew")
        return result

    def _subscribe(self, watch: Callable[..., None], *, on: bool) -> None:
        self.reach("watching")
        watch(on=on)
        self.reach("watched")


@pytest.mark.slow
@pytest.mark.timeout(400)
def test_write_racing_with_a_new_query_always_wakes_it(make_worker: Any) -> None:
    """Tries 4,000 interleavings of the write and the start of the query."""
    worker = make_worker()
    seed = random.SystemRandom().randrange(1 << 32)
    print(f"seed {seed}")  # noqa: T201 - needed to reproduce a failure
    rng = random.Random(seed)
    landing = WriteInjector(worker, rng)
    index = worker.put("a")
    for number in range(INTERLEAVINGS):
        if rng.random() < 0.5:
            worker.blocking._unsubscribe()
        drawn = landing.draw()
        landing.reach("at once")
        query = Query(KEY, b"a") if rng.random() < 0.9 else Query(NAMES, b"")
        job = gevent.spawn(worker.blocking.wait, query, index, 60.0, Freshness(fresh=False))
        while landing.moment and not job.ready():
            gevent.sleep(0)
            if worker.blocking.waiting:
                landing.reach("waiting")
                landing.nudge()
        job.join(10)
        assert job.ready(), f"interleaving {number}: the write that landed {drawn!r} woke nobody"
        assert job.value.index > index
        index = job.value.index


def test_changes_during_a_lost_agent_connection_are_noticed(worker: Any) -> None:
    index = worker.put("a")
    job = wait(worker, f"/v1/kv/a?index={index}&{LONG}")
    other = wait(worker, f"/v1/kv/b?index={index + 1000}&{LONG}")
    worker.agent.stop()
    worker.until(lambda: not worker.client.connected)
    worker.agent.apply(codec.stamp(codec.encode(commands.KvPut(b"a", b"new")), 1))
    assert not job.ready()
    worker.agent.start()
    worker.until(job.ready)
    assert int(job.value.headers["X-Consul-Index"]) > index
    assert not other.ready()
    worker.fast.release()
    worker.until(other.ready)


def test_restored_snapshot_wakes_all_queries(worker: Any) -> None:
    """The new index may be lower than the one that a query is waiting on."""
    index = worker.put("a")
    job = wait(worker, f"/v1/kv/a?index={index + 1000}&{LONG}")
    worker.agent.update_state(generation=2)
    worker.until(job.ready)
    assert job.value.headers["X-Consul-Index"] == str(index)


def test_queries_keep_waiting_after_a_global_change_notice_if_their_result_is_the_same(
    worker: Any,
) -> None:
    index = worker.put("a")
    job = wait(worker, f"/v1/kv/a?index={index}&{LONG}")
    other = wait(worker, f"/v1/kv/?keys&index={index + 1000}&{LONG}")
    worker.agent.machine.apply([(worker.agent.machine.applied_index + 1, 1, None)])
    worker.agent.announce(protocol.Changed(99, [], [], everything=True))
    settle(worker)
    assert not job.ready()
    assert not other.ready()
    worker.call("PUT", "/v1/kv/a", b"new")
    worker.until(job.ready)
    worker.fast.release()
    worker.until(other.ready)


def test_worker_subscribes_only_while_queries_wait(
    worker: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "UNSUBSCRIBE_SECONDS", 0.01)
    index = worker.put("a")
    assert not worker.agent.received(protocol.Subscribe)
    for _ in range(2):
        worker.call("GET", f"/v1/kv/a?index={index}&wait=1ms")
    worker.until(
        lambda: [frame.on for frame in worker.agent.received(protocol.Subscribe)][-1:] == [False]
    )
    job = wait(worker, f"/v1/kv/a?index={index}&{LONG}")
    worker.call("PUT", "/v1/kv/a", b"new")
    worker.until(job.ready)


def test_only_stale_queries_work_without_a_leader(worker: Any) -> None:
    index = worker.put("a")
    worker.agent.failing = "no-leader"
    assert worker.call("GET", f"/v1/kv/a?index={index}&{LONG}").body == b"No cluster leader"
    assert worker.call("GET", f"/v1/kv/a?index={index}&wait=1ms&stale").status == 200
    assert worker.blocking.waiting == 0


def test_blocking_query_gets_500_if_the_state_file_cannot_be_read(worker: Any) -> None:
    index = worker.put("a")
    job = wait(worker, f"/v1/kv/a?index={index}&{LONG}")
    get = worker.reader.get

    def fail(_: bytes) -> Any:
        raise module.StateUnreadable("the disk is gone")

    worker.reader.get = fail
    worker.agent.announce(protocol.Changed(99, [b"a"], []))
    worker.until(job.ready)
    assert (job.value.status, job.value.body) == (500, b"the disk is gone")
    worker.reader.get = get
    assert worker.call("GET", "/v1/kv/a").status == 200


def test_query_limit_ends_the_oldest_query_of_the_client_that_has_most(make_worker: Any) -> None:
    """One client can't lock others out: its oldest query returns early, and its next is
    rejected.
    """
    worker = make_worker(blocking_queries_max=3)
    index = worker.put("a")

    def ask(client: str) -> Any:
        def send() -> Any:
            gevent.getcurrent().client = client  # as the web server does
            return worker.call("GET", f"/v1/kv/a?index={index}&{LONG}")

        job = gevent.spawn(send)
        until_it_waits(worker, job)
        return job

    greedy = [ask("10.0.0.1") for _ in range(3)]
    other = ask("10.0.0.2")
    greedy[0].join(timeout=30)
    assert greedy[0].value.status == 200
    assert [job.ready() for job in (*greedy[1:], other)] == [False] * 3
    refused = ask("10.0.0.1")
    refused.join(timeout=30)
    assert refused.value.status == 429
    worker.fast.release()
    gevent.joinall([*greedy, other], timeout=30, raise_error=True)
