"""Settings as objects of the application's own model: :func:`kvorum.settings`."""

import logging
import os
import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Generic, Self, TypeVar

from kvorum.client import Client
from kvorum.live.application import Application
from kvorum.live.errors import Invalid, trace
from kvorum.live.fixed import as_keys, fixed_keys
from kvorum.live.identity import Identity, checksum
from kvorum.live.lifecycle import process, uwsgi
from kvorum.live.lifecycle.coroutines import Coroutines
from kvorum.live.lifecycle.declaration import Declaration
from kvorum.live.lifecycle.ends import end_of_error
from kvorum.live.models import fields
from kvorum.live.models.model import Model
from kvorum.live.prefixes import Prefixes, Snapshot
from kvorum.live.report_fields import Report
from kvorum.live.settings_file import FILE_VARIABLE, FileWatcher
from kvorum.live.start import Source, State, Timings
from kvorum.live.watcher import SettingsWatcher
from kvorum.transport import threads

T = TypeVar("T")
_Watcher = SettingsWatcher[T] | FileWatcher[T]
_NOWHERE = Snapshot("", 0, 0, {})
_LOOP_SECONDS = 30.0
"""How long an ``async`` callback waits for a starting program to enter ``with settings:``."""

log = logging.getLogger("kvorum")


class _Program(Application[T]):
    """The model, the callbacks and the health check of a Python program.

    :ivar fixed: the values of a test. While they are set, changes of the keys run no callback.
    """

    def __init__(self, model: Model[T], healthy: Callable[[], object] | None) -> None:
        self.model = model.identity
        self.coroutines = Coroutines()
        self.declaration = Declaration()
        self.healthy = None if healthy is None else self.coroutines.blocking(healthy, 0)
        self.callbacks: list[Callable[[T, T], object]] = []
        self.has_changed = False
        self.fixed: State[T] | None = None
        self._parser = model
        self._notified: list[Callable[[T, T], object]] = []

    def parse(self, keys: fields.Keys) -> T:
        with process.frozen_children():
            return self._parser.parse(keys)

    def unknown(self, keys: fields.Keys) -> list[str]:
        return self._parser.unknown(keys)

    def hint(self, key: str) -> str:
        return self._parser.hint(key)

    def apply(self, old: T, new: T) -> None:
        self._notified = []
        self.has_changed = True
        for callback in list(self.callbacks) if self.fixed is None else []:
            callback(old, new)
            self._notified.append(callback)

    def undo(self, rejected: T, old: T) -> None:
        _call_all(reversed(self._notified), rejected, old)

    def restore(self, candidate: T, stored: T) -> None:
        _call_all(list(self.callbacks) if self.fixed is None else [], candidate, stored)

    def amend(self, report: Report) -> None:
        if report["Rollouts"] and (line := self.declaration.check()):
            report["MissingLine"] = line


class Settings(Generic[T]):
    """Application settings that update themselves when their keys change in the cluster. Create
    them with :func:`kvorum.settings`.

    Any thread may use them. They keep updating in a forked child process.

    ``with settings:`` declares that the program may end by itself, and closes the settings after
    the block. Without it, such an end is a crash for rollouts, whatever the exit code.
    """

    def __init__(self, program: _Program[T], follow: Callable[[], _Watcher[T]]) -> None:
        self._program = program
        self._watcher: _Watcher[T] | None = None
        if (keys := fixed_keys()) is not None:
            self._program.fixed = State(program.parse(keys), keys, "fixed", _NOWHERE)
        else:
            self._watcher = follow()
            self._watcher.start()

    @property
    def current(self) -> T:
        """The settings in force. Reading them needs neither I/O nor a lock.

        A change replaces the whole object. To use several fields that belong together, read
        ``current`` once and keep it in a variable.
        """
        return self._state().value

    @property
    def source(self) -> Source:
        """Where the settings in force come from: ``cluster``, ``history`` (an earlier revision,
        because the newest one was invalid at the start), ``copy`` (the disk cache), ``trial`` (a
        rollout tries them on this instance), ``file``, or ``fixed`` (set by a test).
        """
        return self._state().source

    @property
    def index(self) -> int:
        """The revision in force: the index of the last change that the settings include."""
        return self._state().snapshot.revision

    def on_change(self, callback: Callable[[T, T], object]) -> Callable[[T, T], object]:
        """Call a function with the old and the new settings after each change. This also works as a
        decorator.

        Callbacks run one at a time in a background thread, in the order in which they were added.
        If one raises an exception, the change is rejected and the old settings return. The
        callbacks before it are then called again, with the rejected settings and the old ones. If
        the settings have already changed since the start, the new callback is called once for the
        missed changes.

        An ``async`` function runs on the event loop that is running now, or else on the one that
        enters ``with settings:``. The thread waits for it.
        """
        wrapped = self._program.coroutines.blocking(callback, _LOOP_SECONDS)
        self._program.callbacks.append(wrapped)
        if self._program.has_changed and self._watcher is not None and self._program.fixed is None:
            self._watcher.catch_up(wrapped)
        return callback

    @contextmanager
    def override(
        self, values: Mapping[str, object] | None = None, /, **more: object
    ) -> Iterator[T]:
        """Replace some values within a ``with`` block of a test. The values are validated. The
        callbacks run in the calling thread, at the beginning and at the end of the block.

        :raises Invalid: when a value is invalid, or belongs to no field.
        """
        before = self._program.fixed
        given = as_keys({**(values or {}), **more})
        keys = fields.merge([self._state().keys, given])
        state = State(self._program.parse(keys), keys, "fixed", _NOWHERE)
        if unknown := [key for key in self._program.unknown(keys) if key in given]:
            raise Invalid(unknown[0], "is not a field")
        try:
            self._fix(state)
            yield state.value
        finally:
            self._fix(before)

    def close(self) -> None:
        """Stop following changes, remove the hooks, and tell the cluster that this process has
        finished. ``current`` keeps its value. If an exception is being handled, as in a ``finally``
        block, the end is reported as a crash.
        """
        self._program.declaration.make()
        if self._watcher is not None:
            self._watcher.close(end_of_error(sys.exception()))

    def __enter__(self) -> Self:
        self._program.declaration.make()
        self._program.coroutines.enter()
        process.watch_sigterm()  # a server may have set its own handler since the start
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if self._watcher is not None:
            self._watcher.close(end_of_error(error))

    def __repr__(self) -> str:
        return f"<Settings {self._program.model[0]}: revision {self.index}, source {self.source}>"

    def _state(self) -> State[T]:
        return self._program.fixed or self._watcher.state  # type: ignore[union-attr]  # one of them exists

    def _fix(self, state: State[T] | None) -> None:
        old = self.current
        self._program.fixed = state
        if self.current != old:
            for callback in list(self._program.callbacks):
                callback(old, self.current)


def _call_all(callbacks: Iterable[Callable[[T, T], object]], left: T, earlier: T) -> None:
    for callback in callbacks:
        try:
            callback(left, earlier)
        except BaseException as error:  # noqa: BLE001 - the others must still run
            threads.pass_on_kill(error)
            log.error("a callback failed to return to the old settings\n%s", trace(error))  # noqa: TRY400 - the text may show a value


def settings(
    model: type[T],
    prefix: str | Sequence[str],
    *,
    name: str | None = None,
    group: str | None = None,
    rollouts: bool = True,
    healthy: Callable[[], object] | None = None,
    client: Client | None = None,
    allow_empty: bool | Collection[str] = False,
    copy_dir: Path | str | None = None,
    timings: Timings | None = None,
    handle_sigterm: bool = True,
) -> Settings[T]:
    """Read settings from the cluster, and follow their changes::

        settings = kvorum.settings(App, prefix="shop/prod/")
        settings.current.pool_size

    An invalid change, a lost permission or an outage leaves the old settings in force. In these
    cases, a start uses the newest valid revision or the last good copy on disk.
    If ``KVORUM_SETTINGS_FILE`` names a file, the settings follow this file and contact no node.

    :param model: a dataclass or a model of pydantic. The field ``pool_size`` reads the key
        ``shop/prod/pool_size``.
    :param prefix: a folder of keys, or up to 16 folders of which later ones win.
    :param name: the name under which ``kvorum clients`` lists this process; by default
        ``program@host:prefix``. Processes of one group with the same name count as one instance.
    :param group: a label, such as a zone; by default ``KVORUM_GROUP``. Instances with the same
        prefixes, model and label are a group, and a rollout tries a change in each group.
    :param rollouts: False to keep this process out of rollouts, for example in a short-lived job.
    :param healthy: tells rollouts whether this process works. It is called without arguments every
        two seconds, in a background thread. It fails if it raises, hangs, or returns something
        false other than None. Three failures in a row make the process unhealthy. An ``async``
        function runs on an event loop, as for :meth:`Settings.on_change`.
    :param client: by default, a new client that reads ``KVORUM_HTTP_ADDR`` and the other variables.
    :param allow_empty: the prefixes that are allowed to have no keys; True for all of them.
    :param copy_dir: the cache directory; by default ``KVORUM_COPY_DIR`` or ``~/.cache/kvorum``.
    :param timings: replaces the time limits.
    :param handle_sigterm: False to install no signal handler. An end by SIGTERM is then a crash,
        unless the program's own handler leads to ``close()`` or out of ``with settings:``.
    :raises Invalid: when the keys are invalid, and no earlier settings are known.
    :raises ClientError: when no node answers or the token is refused, and there is no copy.
    :raises TypeError: when the model can't be used, or ``healthy`` is no function.
    :raises ValueError: when the prefixes, the name or the group can't be used.
    :raises RuntimeError: when uWSGI lacks an option that live settings need.
    """
    if healthy is not None and not callable(healthy):
        raise TypeError("healthy must be a function, such as lambda: pool.ping()")
    described = Model(model)
    program = _Program(described, healthy)

    def follow() -> _Watcher[T]:
        uwsgi.check_options()
        if os.environ.get(FILE_VARIABLE):
            return FileWatcher(program)
        kind = f"{model.__name__}-{checksum(sorted(set(fields.field_keys(described.schema))))}"
        return SettingsWatcher(
            client,
            Prefixes(prefix, allow_empty),
            program,
            Identity(name, kind=kind, label=group, rollouts=rollouts),
            copy_dir=copy_dir,
            timings=timings,
            handle_sigterm=handle_sigterm,
        )

    return Settings(program, follow)
