"""Makes the schema that lets the cluster refuse what a model would reject."""

from typing import Any

from kvorum.live.models import Model

_NAMED = frozenset({"properties", "patternProperties", "$defs"})
_LISTED = frozenset({"allOf", "anyOf", "oneOf", "prefixItems"})
_SINGLE = frozenset({"additionalProperties", "propertyNames", "items"})


def schema_of(model: type, *, required: bool = False) -> dict[str, Any]:
    """The JSON Schema of a dataclass or a model of pydantic. It lacks the model's own validators.

    :param required: also demand the fields that have no default.
    :raises TypeError: when live settings can't use the model.
    """
    # A default can be a secret. A set accepts the same item twice.
    left_out = {"default", "uniqueItems", "discriminator", *(() if required else ["required"])}
    found: dict[str, Any] = _adapted(Model(model).schema, left_out)
    return found


def _adapted(schema: Any, left_out: set[str]) -> Any:
    if isinstance(schema, bool):
        return schema
    found: dict[str, Any] = {}
    for name, value in schema.items():
        if name in left_out or (name, value) == ("additionalProperties", False):
            continue  # live settings only report an unknown key
        if name in _NAMED:
            found[name] = {field: _adapted(part, left_out) for field, part in value.items()}
        elif name in _LISTED:
            # A model takes the alternative that fits best, even if several fit.
            found[name.replace("oneOf", "anyOf")] = [_adapted(part, left_out) for part in value]
        else:
            found[name] = _adapted(value, left_out) if name in _SINGLE else value
    for pattern in found.get("patternProperties", ()):  # how pydantic limits the names of a dict
        found["propertyNames"] = {**found.get("propertyNames", {}), "pattern": pattern}
    return found
