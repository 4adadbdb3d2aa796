"""What a view says about itself for the OpenAPI document, besides its route and its docstring."""

from collections.abc import Callable, Sequence
from typing import Annotated, Any, NamedTuple

import msgspec

from service.api.http.types import View

JSON, PLAIN = "application/json", "text/plain"


def note(text: str) -> msgspec.Meta:
    """Describe a field, as an argument of ``Annotated``."""
    return msgspec.Meta(description=text)


def one_of(*values: str) -> msgspec.Meta:
    """List the values of a field whose type is ``str``."""
    return msgspec.Meta(extra_json_schema={"enum": list(values)})


Time = Annotated[int, note("Milliseconds since 1970.")]
Next = Annotated[str | None, note("The start of the next page, already percent-encoded.")]


class Parameter(NamedTuple):
    """A parameter of the query."""

    name: str
    text: str
    type: Any = str
    required: bool = False


STALE = Parameter("stale", "If present, the node responds without asking the leader.")


def paging(default: int, minimum: int, maximum: int) -> list[Parameter]:
    """The parameters of a paged list of keys, with the default and the range of ``limit``."""
    limits = msgspec.Meta(ge=minimum, le=maximum, extra_json_schema={"default": default})
    return [
        Parameter("prefix", "Only keys that begin with this prefix."),
        Parameter("start", "The key at which the page begins."),
        Parameter("limit", "The maximum number of entries.", Annotated[int, limits]),
    ]


class Description(NamedTuple):
    """The arguments of :func:`documented`."""

    results: tuple[type, ...]
    body: type | None
    query: Sequence[Parameter]
    media: str


def documented(
    *results: type, body: type | None = None, query: Sequence[Parameter] = (), media: str = JSON
) -> Callable[[View], View]:
    """Include a view in ``/v1/openapi.json``. Every route that Consul does not have needs this.

    :param results: the possible types of a successful response: structs or typed dicts.
    :param body: the type of the request's body.
    :param media: the Content-Type of a successful response.
    """

    def decorate(view: View) -> View:
        view.description = Description(results, body, query, media)  # type: ignore[attr-defined]  # read by description_of
        return view

    return decorate


def description_of(view: object) -> Description | None:
    """Return the description of a view; None if the view is not documented."""
    return getattr(view, "description", None)
