"""Advice that appears in messages from both the server and the CLI."""

REGISTRATION_ADVICE = (
    "This is normal for shells, commands, and development servers. To register a service, use"
    " gunicorn -c python:kvorum.gunicorn, kvorum.asgi.KvorumMiddleware, or kvorum.celery.install(),"
    " or call kvorum.register() in its main()"
)
EXIT_ADVICE = (
    "a process that is meant to exit shouldn't register, or should call settings.close()"
    " (with kvorum exec, pass --may-end)"
)
