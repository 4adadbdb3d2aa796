"""OpenAPI parameters and headers that the KV, transaction, and session APIs share."""

from service.api.http.params import CONSISTENCY_MODES
from service.api.openapi.operations import STRING, UINT64, flag, header, query

COMMON_PARAMETERS = (
    flag("pretty", "Indent the JSON response."),
    query("dc", "Fail unless the cluster's datacenter has this name."),
    query("token", "An ACL token. Prefer the X-Consul-Token header, since URLs often get logged."),
)
SCOPE_PARAMETERS = (
    query("datacenter", "A synonym for `dc`."),
    query("ns", "Must be empty or `default`, because there are no other namespaces."),
    query("partition", "Must be empty or `default`, because there are no other partitions."),
    query("peer", "Must be empty, because there's no cluster peering."),
    query("sameness-group", "Must be empty, because there are no sameness groups."),
)
CONSISTENCY_PARAMETERS = (
    flag("stale", "Read the node's local data without checking with the leader."),
    flag("consistent", "Have the leader confirm its leadership with a quorum before reading."),
    query(
        "consistency",
        "The consistency mode. `available` falls back to a stale read if there's no leader.",
        STRING | {"enum": list(CONSISTENCY_MODES)},
    ),
    query("max_stale", "The maximum age of a stale read, as a duration such as `5s`."),
)
BLOCKING_PARAMETERS = (
    query("index", "Wait until the result's X-Consul-Index exceeds this value.", UINT64),
    query("wait", "How long to wait, such as `30s`. Defaults to `5m` and is capped at `10m`."),
)
WRITE_PARAMETERS = (
    header("Idempotency-Key", "A unique string that makes the write safe to retry."),
    header(
        "X-Kvorum-Since",
        "An index from before the first attempt. A retry fails with 409 if the cluster may have"
        " forgotten its idempotency key since then.",
        UINT64,
    ),
    header("X-Change-Author", "Who made the change, for the history."),
    header("X-Change-Reason", "Why the change was made, for the history."),
)

READ_HEADERS = {
    "X-Consul-KnownLeader": "Whether the node knows of a leader.",
    "X-Consul-LastContact": "Milliseconds since the node last heard from the leader.",
    "X-Consul-Results-Filtered-By-ACLs": "Present if the token only covers part of the request.",
    "X-Kvorum-Consistency": "Either `leader` or `stale`, if the consistency mode allows both.",
}
BLOCKING_READ_HEADERS = {
    "X-Consul-Index": "Pass this value as `index` to wait for the next change.",
    **READ_HEADERS,
}
WRITE_HEADERS = {
    "X-Kvorum-Index": "The index at which the write was committed.",
    "X-Kvorum-Warning": "Describes a value that was written despite a schema in `warn` mode.",
    "Idempotency-Replayed": "Present if this is the stored response to an earlier attempt.",
}
ERROR_HEADERS = {
    "X-Kvorum-Outcome": "`rejected` if a write had no effect, or `unknown` if it may have had one.",
    "X-Kvorum-Reason": "More detail about the error.",
    "X-Kvorum-Denied": "`missing-token`, `unknown-token`, or `insufficient-permission`.",
}
