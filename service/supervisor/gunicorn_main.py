"""Runs gunicorn for a node.

gunicorn's own command adds the current directory to the module path, even with ``python -P``. A
file in this directory could then replace a module of kvorum or of the standard library.
"""

from gunicorn.app.wsgiapp import WSGIApplication


class Application(WSGIApplication):  # type: ignore[misc]  # gunicorn has no types
    """gunicorn's command, without the change of the module path."""

    def chdir(self) -> None:
        """Keep the current directory and the module path as they are."""


if __name__ == "__main__":
    Application().run()
