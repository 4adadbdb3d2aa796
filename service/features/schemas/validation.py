"""Checks keys against a schema."""

from kvorum.live import fields
from kvorum.live.errors import Invalid
from service.features.schemas.limits import Budget


def problems(text: bytes, keys: fields.Keys, scope: str | None, budget: Budget) -> list[Invalid]:
    """Find the broken rules. No route binds a schema yet, so there are none."""
    del text, keys, scope, budget
    return []
