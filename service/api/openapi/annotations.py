"""Describes fields and parameters for the OpenAPI document."""

from typing import Annotated

import msgspec


def note(text: str) -> msgspec.Meta:
    """Describe a field, as an argument of ``Annotated``."""
    return msgspec.Meta(description=text)


def one_of(*values: str) -> msgspec.Meta:
    """List the values of a field whose type is ``str``."""
    return msgspec.Meta(extra_json_schema={"enum": list(values)})


Time = Annotated[int, note("Milliseconds since 1970.")]
