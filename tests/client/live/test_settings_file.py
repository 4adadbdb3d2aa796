"""Live settings from ``KVORUM_SETTINGS_FILE``."""

import asyncio
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from pydantic_settings import BaseSettings

import kvorum
from kvorum.live.pydantic_source import KvorumSource
from tests.support.polling import wait_until


@dataclass(frozen=True)
class App:
    size: int = 4
    extra: Any = None


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An empty settings file. Any attempt to create a client fails."""
    path = tmp_path / "dev.yaml"
    path.touch()
    monkeypatch.setenv("KVORUM_SETTINGS_FILE", str(path))
    monkeypatch.setenv("KVORUM_HTTP_ADDR", "not an address")
    return path


@pytest.mark.gate
def test_settings_follow_only_valid_edits(file: Path, caplog: pytest.LogCaptureFixture) -> None:
    """An empty file yields the defaults. Invalid values and a missing file are logged."""
    with kvorum.settings(App, ["a/", "b/"]) as settings:
        file.write_text("size: many")
        wait_until(lambda: f"{file} was rejected: size" in caplog.text, "the rejection")
        file.unlink()
        wait_until(lambda: "No such file" in caplog.text, "the warning")
        assert settings.current == App()
        file.write_text("{size: 5, extra: [false, 'false']}")
        wait_until(lambda: settings.current == App(5, [False, "false"]), "the edit")
        assert settings.source == "file"


@pytest.mark.parametrize("text", ["size: many", "size: ["])
def test_a_start_from_an_invalid_file_fails_and_names_the_file(file: Path, text: str) -> None:
    """The defaults must not hide a mistake."""
    file.write_text(text)
    with pytest.raises(kvorum.Invalid, match=r"dev\.yaml"):
        kvorum.settings(App, "shop/")


def test_the_source_for_pydantic_reads_the_file(file: Path) -> None:
    """It needs no cluster either."""

    class Base(BaseSettings):
        size: int = 4

    file.write_text("size: 5")
    assert KvorumSource(Base, "shop/")() == {"size": 5}


@pytest.mark.gate
def test_an_async_callback_that_raises_rejects_the_edit(file: Path) -> None:
    """The earlier callback is undone. Both run on the loop in which they were added."""

    async def refuse(_old: App, _new: App) -> None:
        raise ValueError("too large")

    async def main() -> list[int]:
        sizes = asyncio.Queue[int]()
        with kvorum.settings(App, "shop/") as settings:
            settings.on_change(lambda _old, new: sizes.put(new.size))
            settings.on_change(refuse)
            await asyncio.to_thread(file.write_text, "size: 5")
            return [await sizes.get(), await sizes.get(), settings.current.size]

    assert asyncio.run(asyncio.wait_for(main(), 60)) == [5, 4, 4]
