"""The parameters and headers that direct a request to one part of a Consul deployment.

A kvorum cluster is a single datacenter with only the default namespace and partition. Ignoring any
other scope would read or overwrite data that the client never meant to touch.
"""

from collections.abc import Mapping, Sequence
from typing import Any

Query = Mapping[str, Sequence[str]]

DEFAULT_NAMES = ("", "default")
"""The ways to name the only namespace and partition."""
NO_NAMESPACES = "Namespaces are a Consul Enterprise feature"
NO_PARTITIONS = "Partitions are a Consul Enterprise feature"
_HEADERS = (
    ("HTTP_X_CONSUL_NAMESPACE", "X-Consul-Namespace", NO_NAMESPACES),
    ("HTTP_X_CONSUL_PARTITION", "X-Consul-Partition", NO_PARTITIONS),
)
_PARAMETERS = (
    ("ns", DEFAULT_NAMES, NO_NAMESPACES),
    ("partition", DEFAULT_NAMES, NO_PARTITIONS),
    ("peer", ("",), "Cluster peering is not supported"),
    ("sameness-group", ("",), "Sameness groups are a Consul Enterprise feature"),
)


def unsupported(variables: Mapping[str, Any], query: Query) -> str:
    """Return the error message if a request names a scope that kvorum lacks, or an empty string.

    :param variables: the headers, keyed by WSGI variable name.
    """
    for variable, name, reason in _HEADERS:
        if variable in variables and variables[variable] not in DEFAULT_NAMES:
            return f'Bad request: Invalid header: "{name}" - {reason}'
    for name, allowed, reason in _PARAMETERS if query else ():
        if name in query and any(value not in allowed for value in query[name]):
            return f'Bad request: Invalid query parameter: "{name}" - {reason}'
    return ""


def datacenter(query: Query) -> str:
    """Return the requested datacenter, or an empty string. Newer Consuls accept both spellings."""
    return query.get("dc", ("",))[0] or query.get("datacenter", ("",))[0]
