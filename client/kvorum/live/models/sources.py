"""Consults the other sources of a pydantic-settings class, such as its ``.env`` file.

Only ``BaseSettings`` classes need pydantic-settings, so it's imported on demand.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from typing import Any

Source = Callable[[], dict[str, Any]]


@dataclass(frozen=True)
class Trial:
    """A settings class that kvorum is in the middle of loading.

    :ivar content: what the class's ``KvorumSource`` returns instead of fetching the keys again.
    :ivar higher: the values that take precedence over the keys.
    :ivar lower: the sources that follow the keys, if the application created them.
    """

    model: type
    content: dict[str, Any] = field(default_factory=dict)
    higher: Mapping[str, Any] = field(default_factory=dict)
    lower: Sequence[Source] | None = None


_trial: ContextVar[Trial | None] = ContextVar("trial", default=None)


def current_trial(model: type) -> Trial | None:
    """Return the trial that's in progress for ``model``, if any."""
    trial = _trial.get()
    return trial if trial is not None and trial.model is model else None


@contextmanager
def trying(model: type, **changes: Any) -> Iterator[Trial]:
    """Start a :class:`Trial` of ``model``, or change the one in progress, for a ``with`` block."""
    trial = replace(current_trial(model) or Trial(model), **changes)
    token = _trial.set(trial)
    try:
        yield trial
    finally:
        _trial.reset(token)


def is_base_settings(model: type) -> bool:
    """Return whether ``model`` is a pydantic-settings class."""
    return hasattr(model, "settings_customise_sources")


def read_sources(model: type) -> dict[str, Any]:
    """Return the values that ``model`` gets from everything except keys and defaults."""
    with trying(model, content={}) as trial:
        lower = _create_sources(model, {}) if trial.lower is None else trial.lower
        return _read(lower, trial.higher)


def with_arguments(model: type, content: dict[str, Any]) -> dict[str, Any]:
    """Add the values that depend on the constructor's arguments, which a trial doesn't get."""
    if (trial := current_trial(model)) is None or trial.lower is None:
        return content
    from pydantic_settings import sources  # noqa: PLC0415 - an extra

    kinds = sources.EnvSettingsSource, sources.SecretsSettingsSource, sources.InitSettingsSource
    lower = [source for source in trial.lower if isinstance(source, kinds)]
    return _read(lower, _deep_merge(content, trial.higher))


def ignores_arguments(model: type, names: Iterable[str]) -> bool:
    """Return whether a class is certain to ignore the constructor arguments ``names``.

    It may wrap or filter ``init_settings``, so the only way to tell is to pass it some.
    """
    marker = object()
    arguments = dict.fromkeys(names, marker)
    with trying(model, content=arguments), suppress(Exception):
        for source in _create_sources(model, arguments):
            if marker in source().values():
                return False
        return bool(arguments)
    return False


def _create_sources(model: Any, arguments: dict[str, Any]) -> Sequence[Source]:
    from pydantic_settings import sources  # noqa: PLC0415 - an extra

    result: Sequence[Source] = model.settings_customise_sources(
        model,
        init_settings=sources.InitSettingsSource(model, arguments),
        env_settings=sources.EnvSettingsSource(model),
        dotenv_settings=sources.DotEnvSettingsSource(model),
        file_secret_settings=sources.SecretsSettingsSource(model),
    )
    return result


def _read(sources: Sequence[Source], higher: Mapping[str, Any]) -> dict[str, Any]:
    values = dict(higher)
    for source in sources:
        with suppress(Exception):  # creating the instance reports a source's errors
            values = _deep_merge(source(), values)
    return values


def _deep_merge(lower: Any, higher: Any) -> Any:
    """Merge two nested mappings recursively. Where they conflict, ``higher`` wins."""
    if not (isinstance(lower, Mapping) and isinstance(higher, Mapping)):
        return higher
    return {
        **lower,
        **{name: _deep_merge(lower.get(name), value) for name, value in higher.items()},
    }
