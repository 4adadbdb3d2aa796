"""Export of a settings model as a JSON Schema that the cluster can enforce."""

from functools import partial
from typing import Any

from kvorum.live.models import defaults
from kvorum.live.models.model import Model

_SCHEMA_MAP_KEYWORDS = frozenset({"properties", "patternProperties", "$defs"})
_SCHEMA_LIST_KEYWORDS = frozenset({"allOf", "anyOf", "oneOf", "prefixItems"})
_SUBSCHEMA_KEYWORDS = frozenset({"additionalProperties", "propertyNames", "items"})


def export_schema(model: type, *, required: bool = False, strict: bool = False) -> dict[str, Any]:
    """Return the JSON Schema for a dataclass or Pydantic model, excluding custom validators.

    :param required: mark fields without a default as required.
    :param strict: reject unknown keys, even if the model allows extra fields.
    :raises TypeError: if live settings don't support the model.
    """
    # Omit defaults because they can be secret, and uniqueItems because sets accept duplicates.
    omitted = {
        "default",
        "uniqueItems",
        "discriminator",
        defaults.RULES,
        *(() if required else ["required"]),
    }
    result: dict[str, Any] = _adapt_schema(Model(model).schema, omitted, strict=strict)
    return result


def _adapt_schema(schema: Any, omitted: set[str], *, strict: bool) -> Any:
    if isinstance(schema, bool):
        return schema
    adapt = partial(_adapt_schema, omitted=omitted, strict=strict)
    result: dict[str, Any] = {}
    for keyword, value in schema.items():
        if keyword in omitted:
            continue
        if keyword in _SCHEMA_MAP_KEYWORDS:
            result[keyword] = {field: adapt(subschema) for field, subschema in value.items()}
        elif keyword in _SCHEMA_LIST_KEYWORDS:
            # Models pick the best match when several alternatives fit, which oneOf would reject.
            result[keyword.replace("oneOf", "anyOf")] = [adapt(subschema) for subschema in value]
        else:
            result[keyword] = adapt(value) if keyword in _SUBSCHEMA_KEYWORDS else value
    if strict and "properties" in result:  # a model, as opposed to a dict field
        result["additionalProperties"] = False
    for pattern in result.get("patternProperties", ()):  # Pydantic's constraint on dict keys
        result["propertyNames"] = {**result.get("propertyNames", {}), "pattern": pattern}
    return result
