"""Fixed settings values for testing an application without a cluster."""

import dataclasses
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from datetime import timedelta
from enum import Enum
from typing import Any, Self

from kvorum.formats.layers import merge
from kvorum.formats.values import to_keys
from kvorum.live.models.fields import Keys

_active_overrides: list["FixedSettings"] = []
_stop_exceptions: list[type[BaseException]] = []


class FixedSettings:
    """The handle returned by :func:`fixed_settings`.

    Its values apply until you call :meth:`close` or leave its ``with`` block.
    """

    def __init__(self, keys: Keys) -> None:
        self.keys = keys
        _active_overrides.append(self)

    def close(self) -> None:
        """Stop applying this object's test values to newly created settings."""
        if self in _active_overrides:
            _active_overrides.remove(self)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()


def fixed_settings(values: Mapping[str, object] | None = None, /, **more: object) -> FixedSettings:
    """Use fixed test values for all settings created after this call.

    These settings don't use a cluster, disk cache, or background thread. Call this in
    ``conftest.py``, before importing your application::

        kvorum.fixed_settings(pool_size=2, db={"host": "localhost"})

    Omitted fields use their defaults, and values that don't match a field are ignored.

    :returns: a handle that you can close, or use as a context manager, to stop applying the values.
    """
    return FixedSettings(as_keys({**(values or {}), **more}))


class _Stopped(BaseException):  # the application's "except Exception" must not catch it
    def __init__(self) -> None:
        self.modules = dict(sys.modules)


@contextmanager
def until_settings() -> Iterator[None]:
    """Run a block until it first creates live settings, and abort it before they connect.

    Partially imported modules stay in ``sys.modules``, so the caller can get the model from them.
    """
    _stop_exceptions.append(_Stopped)
    try:
        yield
    except _Stopped as stop:
        sys.modules.update(stop.modules)
    finally:
        _stop_exceptions.pop()


def fixed_keys() -> Keys | None:
    """Return the keys set by :func:`fixed_settings`, or None if it isn't active.

    Inside :func:`until_settings`, this raises to stop the application before it connects.
    """
    if _stop_exceptions:
        raise _stop_exceptions[-1]
    return merge(override.keys for override in _active_overrides) if _active_overrides else None


def as_keys(values: Mapping[str, object]) -> Keys:
    """Flatten field values into keys, as they would be stored in the cluster."""
    return dict(to_keys(_to_plain_data(values)))


def _to_plain_data(value: Any) -> Any:
    """Recursively convert models, enums, secrets, and similar objects to plain data."""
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
        return {str(_to_plain_data(name)): _to_plain_data(part) for name, part in value.items()}
    if isinstance(value, list | tuple | set | frozenset):
        return [_to_plain_data(element) for element in value]
    if isinstance(value, timedelta):
        return f"{value.total_seconds():f}"
    return value.value if isinstance(value, Enum) else value
