"""The context manager and decorator that :meth:`kvorum.Settings.override` returns."""

import inspect
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import wraps
from types import TracebackType
from typing import Any, Generic, TypeVar, cast

T = TypeVar("T")
_Function = TypeVar("_Function", bound=Callable[..., Any])


class Override(Generic[T]):
    """Applies test values during a ``with`` block or each call of a decorated function.

    The decorator in :mod:`contextlib` isn't enough, because it exits before a coroutine or
    generator starts, and it turns a test class into a function that pytest doesn't collect.
    """

    def __init__(self, create_context: Callable[[], AbstractContextManager[T]]) -> None:
        self._create_context = create_context
        self._context = create_context()

    def __enter__(self) -> T:
        return self._context.__enter__()

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._context.__exit__(kind, error, traceback)

    def __call__(self, function: _Function) -> _Function:
        """Decorate a regular or async function, and raise ``TypeError`` for anything else."""
        if not _can_decorate(function):
            raise TypeError(
                f"override() can't decorate {function!r}; decorate each test function, or use"
                " `with settings.override(...):` in a class's fixture or a generator's body"
            )

        def call(*args: Any, **kwargs: Any) -> Any:
            with self._create_context():
                return function(*args, **kwargs)

        async def call_async(*args: Any, **kwargs: Any) -> Any:
            with self._create_context():
                return await function(*args, **kwargs)

        wrapper = call_async if inspect.iscoroutinefunction(function) else call
        return cast("_Function", wraps(function)(wrapper))


def _can_decorate(target: object) -> bool:
    is_generator = inspect.isgeneratorfunction(target) or inspect.isasyncgenfunction(target)
    return callable(target) and not inspect.isclass(target) and not is_generator
