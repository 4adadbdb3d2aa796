"""``kvorum exec`` and the sidecar, and the variables or files that each should provide."""

import os
import subprocess
import sys
from abc import ABC, abstractmethod
from pathlib import Path

from tests.tools.live.oracle import TYPO, Store, Texts


class Program(ABC):
    """A command that passes keys to a shell script, which logs everything that it's given.

    :ivar position: how much of the store's history had passed when it was last checked.
    """

    def __init__(self, store: Store, url: str, directory: Path) -> None:
        self.name = type(self).__name__.lower()
        self.position = len(store.texts) - 1
        self._store = store
        self._directory = directory / self.name
        self._directory.mkdir(parents=True)
        (self._directory / "log").touch()
        options = [f"--prefix={it}" for it in store.prefixes]
        options += [f"--allow-empty={it}" for it in store.prefixes if store.allow_empty]
        self._process = subprocess.Popen(
            [sys.executable, "-m", "kvorum", self.name, *options, *self._arguments()],
            cwd=self._directory,
            env=os.environ | {"KVORUM_HTTP_ADDR": url, "KVORUM_COPY_DIR": "cache"},
            stdin=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )

    @staticmethod
    @abstractmethod
    def predict(texts: Texts | None) -> Texts | None:
        """Return what the script gets for these keys, or None if they're invalid."""

    @abstractmethod
    def _arguments(self) -> list[str]:
        """Return the rest of the command line."""

    def loads(self) -> list[Texts]:
        """Return what the script has been given so far."""
        lines = (self._directory / "log").read_text().split("\n")[:-1]
        return [dict(it.split("=", 1) for it in line.split(";")[:-1]) for line in lines]

    def current(self) -> Texts | None:
        """Return what the application has now, or None if it hasn't started."""
        return next(reversed(self.loads()), None)

    def valid_history(self, since: int = 0) -> list[Texts]:
        """Return the predictions for each valid revision from a position on."""
        predictions = map(self.predict, self._store.texts[since:])
        return [it for it in predictions if it is not None]

    def stop(self) -> None:
        """Stop the command, which stops its script."""
        self._process.terminate()
        self._process.wait()


class Exec(Program):
    """``kvorum exec``, which rejects two keys that map to one variable."""

    @staticmethod
    def predict(texts: Texts | None) -> Texts | None:
        """Turn the names into variables."""
        if texts is None:
            return None
        variables = {f"M_{name.upper().replace('/', '_')}": text for name, text in texts.items()}
        return variables if len(variables) == len(texts) else None

    def _arguments(self) -> list[str]:
        script = """printf '%s\\n' "$(env | grep ^M_ | tr '\\n' ';')" >> log; exec sleep 3600"""
        return ["--env-prefix=M_", "--restart-delay=0", "--", "sh", "-c", script]


class Sidecar(Program):
    """A sidecar whose validation command rejects a typo."""

    @staticmethod
    def predict(texts: Texts | None) -> Texts | None:
        """Keep the names as they are."""
        return None if texts is None or texts.get("pool") == TYPO else texts

    def current(self) -> Texts | None:
        """Return what was last reloaded. The first files need no reload."""
        if (loaded := super().current()) is not None:
            return loaded
        root = self._directory / "files/current"
        try:
            files = [it for it in root.resolve(strict=True).rglob("*") if it.is_file()]
            return {str(it.relative_to(root.resolve())): it.read_text() for it in files}
        except (OSError, ValueError):  # they're being replaced
            return None

    def _arguments(self) -> list[str]:
        listing = "cd files/current; grep -RH '' * | sed 's/:/=/' | tr '\\n' ';'"
        return [
            "--dir=files",
            f"--validate=! grep -sqx {TYPO} pool",
            f"""--reload=printf '%s\\n' "$({listing})" >> log""",
        ]
