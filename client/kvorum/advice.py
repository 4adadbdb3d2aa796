"""Advice that appears in messages from both the server and the CLI."""

REGISTRATION_ADVICE = (
    "To register a service, use gunicorn -c python:kvorum.gunicorn, kvorum.asgi.KvorumMiddleware,"
    " or kvorum.celery.install(), or call kvorum.register() at startup"
)
EXIT_ADVICE = (
    "a process that is meant to exit shouldn't register, or should call settings.close()"
    " (with kvorum exec, pass --may-end)"
)
