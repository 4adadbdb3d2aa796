"""Hides what looks secret unless ``--show-secrets`` is given, because the output can end up in a
log or a pull request.
"""

import click

from kvorum.formats.secrets import line_masks

_SHOWN = "kvorum.show_secrets"

secrets_option = click.option(
    "--show-secrets",
    is_flag=True,
    expose_value=False,
    callback=lambda context, _option, wanted: context.meta.update({_SHOWN: wanted}),
    help="Also show values that look secret. JSON always has them.",
)


def masks_for(key: str, *texts: str) -> dict[str, str] | None:
    """Return what :func:`line_masks` hides of a key's values; nothing with ``--show-secrets``."""
    if (context := click.get_current_context(silent=True)) and context.meta.get(_SHOWN):
        return {}
    return line_masks(key, texts)


def is_hidden(key: str, text: str) -> bool:
    """Whether a value, or any line of it, must be hidden."""
    return masks_for(key, text) != {}
