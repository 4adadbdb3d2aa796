"""Fixed settings for use in application tests, and optional dependencies."""

import asyncio
import signal
import subprocess
import sys
import threading
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass, field
from datetime import timedelta

import pytest

import kvorum


@dataclass(frozen=True)
class Db:
    """A nested model."""

    host: str
    port: int = 5432


@dataclass(frozen=True)
class App:
    db: Db
    pool_size: int = 4
    hosts: list[str] = field(default_factory=list)
    wait: timedelta | None = None


def test_fixed_settings_need_no_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    """Inside the block, settings come from the given values and the defaults."""
    monkeypatch.setenv("KVORUM_HTTP_ADDR", "not an address")
    threads = set(threading.enumerate())
    with kvorum.fixed_settings(db=Db("a"), wait=timedelta(minutes=1), of_another_model=1):
        settings = kvorum.settings(App, prefix="shop/")
    assert settings.current == App(Db("a"), wait=timedelta(minutes=1))
    assert (settings.source, settings.index) == ("fixed", 0)
    assert set(threading.enumerate()) <= threads
    settings.close()
    with pytest.raises(kvorum.AddressInvalid):
        kvorum.settings(App, prefix="shop/")


def test_overriding_fixed_settings_validates_the_values_and_runs_callbacks() -> None:
    """An override changes only the given fields, and only within its block."""
    with kvorum.fixed_settings({"db/host": "a"}, hosts=["x", "y"]):
        settings = kvorum.settings(App, prefix="shop/")
    before = settings.current
    calls = []
    settings.on_change(lambda old, new: calls.append((old, new)))
    with settings.override(db={"port": 1}, hosts=[]) as during:
        assert settings.current == during == App(Db("a", 1))
    assert calls == [(before, during), (during, before)]
    for values, reason in [({"pool_size": "x"}, "an integer"), ({"typo": 1}, "is not a field")]:
        with pytest.raises(kvorum.Invalid, match=reason), settings.override(values):
            pass
    assert settings.current is before


def test_an_override_applies_to_every_call_of_a_decorated_function() -> None:
    with kvorum.fixed_settings(db=Db("a")):
        settings = kvorum.settings(App, prefix="shop/")

    @settings.override(pool_size=1)
    def read() -> int:
        return settings.current.pool_size

    @settings.override(pool_size=2)
    async def read_async() -> int:
        await asyncio.sleep(0)
        return settings.current.pool_size

    for _ in range(2):
        assert (read(), asyncio.run(read_async()), settings.current.pool_size) == (1, 2, 4)


def test_an_override_rejects_targets_that_it_would_not_apply_to() -> None:
    """Wrapping a test class in a function would make pytest skip its tests silently."""
    with kvorum.fixed_settings(db=Db("a")):
        settings = kvorum.settings(App, prefix="shop/")

    def generator() -> Iterator[None]:
        yield

    async def async_generator() -> AsyncIterator[None]:
        yield

    for target in (App, generator, async_generator, property()):
        with pytest.raises(TypeError, match="can't decorate"):
            settings.override(pool_size=1)(target)


def test_an_override_runs_async_callbacks_with_and_without_an_event_loop() -> None:
    """Within a loop, the callback runs at the test's next ``await``."""
    sizes = []
    with kvorum.fixed_settings(db=Db("a")):
        settings = kvorum.settings(App, prefix="shop/")

    @settings.on_change
    async def record(_old: App, new: App) -> None:
        sizes.append(new.pool_size)

    async def override_in_loop() -> None:
        with settings.override(pool_size=2):
            await asyncio.sleep(0)
            assert sizes == [1, 4, 2]

    with settings.override(pool_size=1):
        assert sizes == [1]
    asyncio.run(override_in_loop())


def test_an_override_leaves_the_loop_and_the_sigint_handler_of_its_thread_alone() -> None:
    """``asyncio.run`` would replace both."""
    seen = []
    with kvorum.fixed_settings(db=Db("a")):
        settings = kvorum.settings(App, prefix="shop/")

    @settings.on_change
    async def record(_old: App, _new: App) -> None:
        seen.append(signal.getsignal(signal.SIGINT))

    with asyncio.Runner() as runner, settings.override(pool_size=1):
        assert asyncio.get_event_loop() is runner.get_loop()
        assert seen == [signal.getsignal(signal.SIGINT)]


@pytest.mark.gate
def test_dataclass_settings_work_without_importing_pydantic() -> None:
    program = (
        "import sys, dataclasses; sys.modules['pydantic'] = None; import kvorum.live.models.fields;"
        " assert 'requests' not in sys.modules; kvorum.fixed_settings(x=1);"
        " print(kvorum.settings(dataclasses.make_dataclass('A', [('x', int)]), 'a/').current)"
    )
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "A(x=1)\n"
