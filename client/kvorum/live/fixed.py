"""Gives settings fixed values in an application's own tests, without a cluster."""

import dataclasses
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from datetime import timedelta
from enum import Enum
from typing import Any, Self

from kvorum.formats.values import to_keys
from kvorum.live.models import fields
from kvorum.live.models.fields import Keys

_active: list["FixedSettings"] = []
_stops: list[type[BaseException]] = []


class FixedSettings:
    """The handle that :func:`fixed_settings` returns. Its test values replace the cluster's keys
    until :meth:`close` is called or the ``with`` block ends.
    """

    def __init__(self, keys: Keys) -> None:
        self.keys = keys
        _active.append(self)

    def close(self) -> None:
        """Stop applying this object's test values to newly created settings."""
        if self in _active:
            _active.remove(self)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()


def fixed_settings(values: Mapping[str, object] | None = None, /, **more: object) -> FixedSettings:
    """Give fixed values to all settings that are created from now on. They use no cluster, no disk
    cache and no thread. Call this in ``conftest.py``, before the application is imported::

        kvorum.fixed_settings(pool_size=2, db={"host": "localhost"})

    Other fields have their defaults. A model ignores values for which it has no field.
    """
    return FixedSettings(as_keys({**(values or {}), **more}))


class _Stopped(BaseException):  # the application's "except Exception" must not catch it
    def __init__(self) -> None:
        self.modules = dict(sys.modules)


@contextmanager
def until_settings() -> Iterator[None]:
    """Run a ``with`` block only until its code first creates live settings, and abort it before
    they connect. Partly imported modules stay in ``sys.modules``, so that the caller can get the
    settings model from them.
    """
    _stops.append(_Stopped)
    try:
        yield
    except _Stopped as stop:
        sys.modules.update(stop.modules)
    finally:
        _stops.pop()


def fixed_keys() -> Keys | None:
    """Return the keys that :func:`fixed_settings` has set for a test; None if it is not in use.
    Inside a ``with until_settings()`` block, raise an exception instead, to stop the application
    before it connects.
    """
    if _stops:
        raise _stops[-1]
    return fields.merge(override.keys for override in _active) if _active else None


def as_keys(values: Mapping[str, object]) -> Keys:
    """Convert the values of settings fields into keys and values as the cluster would
    store them.
    """
    return dict(to_keys(_plain(values)))


def _plain(value: Any) -> Any:
    """Replace models, enums, secrets and other objects by the data in them."""
    if dataclasses.is_dataclass(value):
        value = {
            field.name: getattr(value, field.name)
            for field in dataclasses.fields(value)
            if field.init
        }
    elif hasattr(value, "model_dump"):
        value = value.model_dump(by_alias=True)
    elif hasattr(value, "get_secret_value"):
        value = value.get_secret_value()
    if isinstance(value, Mapping):
        return {str(_plain(name)): _plain(part) for name, part in value.items()}
    if isinstance(value, list | tuple | set | frozenset):
        return [_plain(element) for element in value]
    if isinstance(value, timedelta):
        return f"{value.total_seconds():f}"
    return value.value if isinstance(value, Enum) else value
