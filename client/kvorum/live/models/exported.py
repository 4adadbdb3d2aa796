"""Exports a settings model as a JSON Schema, so that the cluster can refuse invalid values."""

from functools import partial
from typing import Any

from kvorum.live.models.fields import PARTS
from kvorum.live.models.model import Model

_NAMED = frozenset({"properties", "patternProperties", "$defs"})
_LISTED = frozenset({"allOf", "anyOf", "oneOf", "prefixItems"})
_SINGLE = frozenset({"additionalProperties", "propertyNames", "items"})


def schema_of(model: type, *, required: bool = False, strict: bool = False) -> dict[str, Any]:
    """The JSON Schema of a dataclass or a model of pydantic. It lacks the model's own validators.

    :param required: also demand the fields that have no default.
    :param strict: refuse unknown keys in every model, not only in those that forbid extra fields.
    :raises TypeError: when live settings can't use the model.
    """
    # A default can be a secret. A set accepts the same item twice.
    left_out = {
        "default",
        "uniqueItems",
        "discriminator",
        PARTS,
        *(() if required else ["required"]),
    }
    found: dict[str, Any] = _adapted(Model(model).schema, left_out, strict=strict)
    return found


def _adapted(schema: Any, left_out: set[str], *, strict: bool) -> Any:
    if isinstance(schema, bool):
        return schema
    adapted = partial(_adapted, left_out=left_out, strict=strict)
    found: dict[str, Any] = {}
    for name, value in schema.items():
        if name in left_out:
            continue
        if name in _NAMED:
            found[name] = {field: adapted(part) for field, part in value.items()}
        elif name in _LISTED:
            # A model takes the alternative that fits best, even if several fit.
            found[name.replace("oneOf", "anyOf")] = [adapted(part) for part in value]
        else:
            found[name] = adapted(value) if name in _SINGLE else value
    if strict and "properties" in found:  # a dict has none
        found["additionalProperties"] = False
    for pattern in found.get("patternProperties", ()):  # how pydantic limits the names of a dict
        found["propertyNames"] = {**found.get("propertyNames", {}), "pattern": pattern}
    return found
