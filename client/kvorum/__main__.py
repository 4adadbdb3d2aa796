"""Runs the command ``kvorum``. This module also makes ``python -m kvorum`` work."""

import sys
from typing import NoReturn

_PACKAGES = frozenset({"click", "msgpack", "msgspec", "rich", "yaml"})
"""The modules that the extra ``cli`` installs."""


def main() -> NoReturn:
    """Run the command line. If a required package is missing, explain how to install it."""
    try:
        from kvorum.cli.main import main as run  # noqa: PLC0415 - the import fails without click

        run()
    except ModuleNotFoundError as error:
        if error.name not in _PACKAGES:
            raise
        sys.exit(
            f"kvorum: error: the command line needs the package {error.name}, which is not"
            " installed; install all that it needs with:"
            " pip install click msgpack msgspec pyyaml rich"
        )


if __name__ == "__main__":
    main()
