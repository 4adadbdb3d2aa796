"""Completes keys and prefixes when the user presses Tab."""

import os
import re
from typing import TYPE_CHECKING
from urllib.parse import quote

import click

import kvorum
from kvorum.cli.console import Nodes
from kvorum.cli.quick_start import find_quick_start
from kvorum.errors import KvorumError
from kvorum.transport.credentials import TokenFile
from kvorum.transport.variables import Variables

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem

ANSWER_SECONDS = 2.0
_PLAIN = re.compile(r"(?!-)[\w./+-]*")
"""Other clients choose the names, and bash inserts them without quotes. Only these are safe."""


def takes_key(parameter: click.Parameter) -> bool:
    """Whether an argument or an option is a key or a prefix, as its name in the help says."""
    name = parameter.metavar or (parameter.name or "").upper()
    return parameter.type is click.STRING and (name == "KEY" or "PREFIX" in name)


class KeyName(click.types.StringParamType):
    """A text that the shell completes with the keys and folders that the token may read."""

    def shell_complete(
        self, ctx: click.Context, param: click.Parameter, incomplete: str
    ) -> "list[CompletionItem]":
        """Return the names that begin with ``incomplete``, up to the next slash. After an error
        there are none, because a message would garble the user's line.
        """
        from click.shell_completion import CompletionItem  # noqa: PLC0415 - only needed for Tab

        del param
        # bash splits words at these characters. The token must not go to a part of an address.
        is_split = ctx.params.get("address") and {":", "="} & set(
            os.environ.get("COMP_WORDS", "").split()
        )
        if is_split or not _PLAIN.fullmatch(incomplete):
            return []
        try:
            with _nodes(ctx).client(answer_seconds=ANSWER_SECONDS, retry_seconds=0) as client:
                names = _names(client, incomplete)
                # A shell puts a space after a single match, which would end the word at a folder.
                if len(names) == 1 and names[0].endswith("/"):
                    names += _names(client, names[0])
        except (KvorumError, OSError):
            return []
        return [CompletionItem(name) for name in dict.fromkeys(names)]


def _nodes(ctx: click.Context) -> Nodes:
    token_file = ctx.params.get("token_file")
    token = TokenFile(token_file, "--token-file") if token_file else ctx.params.get("token")
    return Nodes(ctx.params.get("address") or find_quick_start(Variables(os.environ)), token)


def _names(client: "kvorum.Client", start: str) -> list[str]:
    if ".." in start.split("/"):  # in a URL, this would lead out of the keys
        return []
    found = client.call("GET", f"/v1/kv/{quote(start)}?keys&separator=/&stale")
    return [name for name in found if _PLAIN.fullmatch(name)]
