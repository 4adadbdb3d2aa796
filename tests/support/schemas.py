"""Compares JSON with the schemas of ``/v1/openapi.json``."""

from collections.abc import Iterator
from typing import Any

from service.api.openapi.schemas import SCHEMAS, Schema

_TYPES = {
    "string": (str,),
    "integer": (int,),
    "number": (int, float),
    "boolean": (bool,),
    "null": (type(None),),
    "array": (list,),
    "object": (dict,),
}


def mismatches(value: Any, schema: Schema, place: str = "") -> Iterator[str]:
    """Describe each difference. Unlike in JSON Schema, a field without a schema is one, too."""
    if "$ref" in schema:
        yield from mismatches(value, SCHEMAS[schema["$ref"].rpartition("/")[2]], place)
    elif "anyOf" in schema:
        options = [list(mismatches(value, one, place)) for one in schema["anyOf"]]
        yield from min(options, key=len)
    elif type(value) not in _TYPES[schema["type"]] or value not in schema.get("enum", [value]):
        yield f"{place}: {value!r} does not fit {schema}"
    elif "items" in schema:
        for item in value:
            yield from mismatches(item, schema["items"], f"{place}[]")
    elif fields := schema.get("properties"):
        yield from (f"{place}.{name} is missing" for name in schema["required"] - value.keys())
        yield from (f"{place}.{name} is not described" for name in value.keys() - fields)
        for name in value.keys() & fields:
            yield from mismatches(value[name], fields[name], f"{place}.{name}")
