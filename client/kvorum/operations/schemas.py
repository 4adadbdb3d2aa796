"""Client methods for validating the values under a prefix with JSON Schema."""

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, TypeVar

from kvorum.errors import ClientError
from kvorum.history import records
from kvorum.history.records import Violation
from kvorum.operations.base import Base
from kvorum.paths import key_bytes, prefix_path
from kvorum.transport.connection import Request

_Result = TypeVar("_Result")
_PATH = "/v1/schema/"


@dataclass(frozen=True, slots=True)
class Binding:
    """A JSON Schema attached to a prefix.

    :ivar mode: ``enforce`` to reject invalid values, or ``warn`` to accept them with a warning.
    :ivar index: the index at which the schema was set.
    :ivar schema: the schema document. It's None except in the result of :meth:`Client.schema`.
    :ivar violations: up to 100 existing values that violate the schema. Only
        :meth:`Client.set_schema` sets this.
    """

    prefix: str
    mode: str
    index: int
    schema: dict[str, Any] | None = None
    violations: list[Violation] = field(default_factory=list)


class Schemas(Base):
    """The :class:`kvorum.Client` mixin for schemas."""

    def set_schema(
        self,
        prefix: str,
        schema: Mapping[str, Any],
        *,
        mode: str = "enforce",
        author: str = "",
        reason: str = "",
    ) -> Binding:
        """Set or replace a prefix's JSON Schema.

        Existing values aren't changed, but the result lists any that are invalid.

        :param prefix: the prefix to validate. A trailing slash is implied.
        :param mode: ``enforce`` to reject invalid writes, or ``warn`` to allow them with a warning.
        :raises PermissionDenied: unless the token can write the entire prefix.
        :raises ClientError: with status 400 if the schema is invalid or unsupported.
        """
        headers = self._node.write_headers(None, author, reason)
        body = json.dumps(schema, separators=(",", ":")).encode()
        request = Request("PUT", prefix_path(prefix, _PATH), {"mode": mode}, body, headers)
        return self._call_schema_api(request, _binding)

    def schema(self, prefix: str) -> Binding | None:
        """Return the schema set on exactly this prefix, or None if there isn't one.

        :raises PermissionDenied: unless the token can read the entire prefix.
        """
        return self._call_schema_api(Request("GET", prefix_path(prefix, _PATH)), _binding, None)

    def schemas(self, prefix: str = "") -> list[Binding]:
        """List the schemas under a prefix that your token can read."""
        request = Request("GET", "/v1/schemas", {"prefix": key_bytes(prefix)})
        return self._call_schema_api(request, lambda body: list(map(_binding, body["Schemas"])))

    def delete_schema(self, prefix: str, *, author: str = "", reason: str = "") -> bool:
        """Remove a prefix's schema without changing its keys, and return whether it had one.

        :raises PermissionDenied: unless the token can write the entire prefix.
        """
        headers = self._node.write_headers(None, author, reason)
        return self._call_schema_api(
            Request("DELETE", prefix_path(prefix, _PATH), headers=headers), bool, False
        )

    def _call_schema_api(
        self, request: Request, decode: Callable[[Any], _Result], *missing: _Result
    ) -> _Result:
        """Call the schema API and decode the response.

        :param missing: an optional value to return instead of raising if the schema doesn't exist.
        """
        try:
            return self._call_api(request, decode, "schemas")
        except ClientError as error:
            if error.status == 404 and error.problem and missing:
                return missing[0]
            raise


def _binding(row: Any) -> Binding:
    return records.from_json(Binding, row)
