"""Terminal colors. ``click.echo`` strips them when output is redirected."""

import os

import click

_STATE_COLORS = {
    **dict.fromkeys(("done", "current", "healthy"), "green"),
    **dict.fromkeys(("trying", "confirming"), "cyan"),
    **dict.fromkeys(("unconfirmed", "behind", "degraded", "electing", "starting"), "yellow"),
    **dict.fromkeys(("aborted", "rejected", "unhealthy", "lost", "down", "no-quorum"), "red"),
    "drill running": "cyan",
    "drill caught": "green",
    "drill inconclusive": "yellow",
    "drill missed": "red",
}


def styled(text: str, color: str | None) -> str:
    """Apply a Click color to ``text`` unless ``NO_COLOR`` is set."""
    return text if color is None or os.environ.get("NO_COLOR") else click.style(text, fg=color)


def color_by_state(state: str, text: str) -> str:
    """Color ``text`` according to a rollout, instance, or cluster state."""
    return styled(text, _STATE_COLORS.get(state))
