"""Decides which values look like secrets. Printed diffs hide these values, because the output can
end up in a log or a pull request.

The web UI has the same patterns in ``values/secrets.js``, and a test compares them.
"""

import re

import click

SECRET_NAME = re.compile(
    r"passw(or)?d|passphrase|secret|credential|(api|private|access)key"
    r"|(?<![a-z])(pass|pwd?|tokens?|private|dsn|pem)(?![a-z])"
    r"|[-_.]key(?![a-z])"
)
FIELD_NAME = re.compile(r"""(?<![\w.-])[\w.-]+(?=["']?[ \t]*[:=])""", re.ASCII)
SECRET_TEXT = re.compile(r":\/\/[^\s/:@]*:[^\s/@]+@|PRIVATE KEY-----")
_SHOWN = "kvorum.show_secrets"

secrets_option = click.option(
    "--show-secrets",
    is_flag=True,
    expose_value=False,
    callback=lambda context, _option, wanted: context.meta.update({_SHOWN: wanted}),
    help="Also show values that look secret. JSON always has them.",
)


def is_hidden(key: str, text: str) -> bool:
    """Whether to hide a value: it or its key looks like a secret, and ``--show-secrets`` is off."""
    if (context := click.get_current_context(silent=True)) and context.meta.get(_SHOWN):
        return False
    names = re.sub(r"([a-z])([A-Z])", r"\1_\2", " ".join([key, *FIELD_NAME.findall(text)]))
    return bool(SECRET_NAME.search(names.lower()) or SECRET_TEXT.search(text))
