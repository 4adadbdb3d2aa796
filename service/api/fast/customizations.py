"""Detection of custom code on the Flask application that the fast paths would skip."""

import inspect
from collections.abc import Iterable, Iterator

from flask import Flask, signals

from service.api.acl.guard import GuardedView
from service.api.app import HOOKS_ON_FAST_PATH, PathGuard
from service.api.http.routing import ExactRequest
from service.api.native.views import NativeView, handle_problem

_SIGNALS = (
    signals.appcontext_pushed,
    signals.request_started,
    signals.got_request_exception,
    signals.request_finished,
    signals.request_tearing_down,
    signals.appcontext_tearing_down,
    signals.appcontext_popped,
)
_DISPATCH_METHODS = (
    "__call__",
    "full_dispatch_request",
    "preprocess_request",
    "dispatch_request",
    "finalize_request",
    "process_response",
)
"""The Flask methods that subclasses override, and monitoring agents patch, to see each request."""


def find_customizations(app: Flask, routes: Iterable[tuple[str, str]]) -> list[str]:
    """Describe the code, other than kvorum's own, that Flask would run for any of these routes.

    :param routes: ``(method, path)`` pairs. A path that ends with a slash is a prefix.
    """
    found = [*_wrappers(app), *_hooks(app, None)]
    found += [
        f"the {signal.name} receiver {_name(receiver)}"
        for signal in _SIGNALS
        for receiver in signal.receivers_for(app)
    ]
    for method, path in routes:
        endpoints = _endpoints(app, method, path)
        if len(endpoints) > 1:
            found.append(f"an additional route for {method} {path}")
        for endpoint in endpoints:
            found += _hooks(app, endpoint.rpartition(".")[0])
            if not _is_plain_view(app.view_functions[endpoint]):
                found.append(f"a wrapper around the view {endpoint}")
    return list(dict.fromkeys(found))


def _wrappers(app: Flask) -> Iterator[str]:
    middleware: object = app.wsgi_app
    if type(middleware) is not PathGuard or not _is_flask_method(middleware.wrapped):
        yield "WSGI middleware"
    if app.request_class is not ExactRequest:
        yield "a custom request class"
    if app.session_interface is not Flask.session_interface:
        yield "a custom session interface"
    for name in _DISPATCH_METHODS:
        if not _is_flask_method(getattr(app, name)):
            yield f"an override of Flask.{name}"


def _hooks(app: Flask, blueprint: str | None) -> list[str]:
    """Describe a blueprint's custom hooks, or the application's if ``blueprint`` is None."""
    error_handlers = app.error_handler_spec.get(blueprint, {}).values()
    hooks = [
        *app.url_value_preprocessors.get(blueprint, ()),
        *app.before_request_funcs.get(blueprint, ()),
        *app.after_request_funcs.get(blueprint, ()),
        *app.teardown_request_funcs.get(blueprint, ()),
        *app.teardown_appcontext_funcs,
        *(handler for by_class in error_handlers for handler in by_class.values()),
    ]
    known = (*HOOKS_ON_FAST_PATH, handle_problem)
    return [f"the hook {_name(hook)}" for hook in hooks if hook not in known]


def _endpoints(app: Flask, method: str, path: str) -> list[str]:
    return [
        rule.endpoint
        for rule in app.url_map.iter_rules()
        if method in (rule.methods or ())
        and (rule.rule.startswith(path) if path.endswith("/") else rule.rule == path)
    ]


def _is_plain_view(view: object) -> bool:
    """Return whether calling a view does nothing but parse the request and run its body."""
    if type(view) is not GuardedView or view.has_checks:
        return False
    inner = view.view
    return _is_undecorated(inner.view if type(inner) is NativeView else inner)


def _is_flask_method(method: object) -> bool:
    return (
        inspect.ismethod(method)
        and method.__module__ == Flask.__module__
        and not hasattr(method, "__wrapped__")
    )


def _is_undecorated(function: object) -> bool:
    # A decorator that doesn't use functools.wraps still returns a closure or an object.
    return (
        inspect.isfunction(function)
        and function.__closure__ is None
        and not hasattr(function, "__wrapped__")
    )


def _name(function: object) -> str:
    return getattr(function, "__qualname__", repr(function))
