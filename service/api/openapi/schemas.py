"""The JSON schemas of the requests and responses of kvorum's own routes."""

from typing import Any

Schema = dict[str, Any]

TEXT: Schema = {"type": "string"}
INTEGER: Schema = {"type": "integer"}
NUMBER: Schema = {"type": "number"}
BOOLEAN: Schema = {"type": "boolean"}
TIME = INTEGER | {"description": "Milliseconds since 1970."}


def ref(name: str) -> Schema:
    """A reference to an element of :data:`SCHEMAS`."""
    return {"$ref": f"#/components/schemas/{name}"}


def choice(values: str) -> Schema:
    """One of some words, which are separated by spaces."""
    return TEXT | {"enum": values.split()}


def _object(optional: dict[str, Schema] | None = None, /, **required: Schema) -> Schema:
    return {"type": "object", "properties": required | (optional or {}), "required": [*required]}


def _list(items: Schema) -> Schema:
    return {"type": "array", "items": items}


def _or_null(schema: Schema) -> Schema:
    return {"anyOf": [schema, {"type": "null"}]}


def _each(names: str, schema: Schema) -> dict[str, Schema]:
    return dict.fromkeys(names.split(), schema)


_NEXT = _or_null(TEXT) | {"description": "The start of the next page, already percent-encoded."}
_NAMES = {"key": TEXT, "path": TEXT | {"description": "The exact bytes, percent-encoded."}}
_COUNT = {"count": INTEGER, "more": BOOLEAN | {"description": "Counting stopped at its limit."}}
_MEMBER = _each("id name address", TEXT)
_MARGIN = _each("voters quorum spare_voters", INTEGER)
_POLICY = choice("allow deny")

SCHEMAS: dict[str, Schema] = {
    "Error": _object(
        **_each("type title detail", TEXT), status=INTEGER, outcome=choice("rejected unknown")
    ),
    "Scan": _object(entries=_list(ref("Entry")), next=_NEXT),
    "Entry": _object(
        {"Session": TEXT},
        Key=TEXT,
        Value=_or_null(TEXT | {"contentEncoding": "base64"}),
        **_each("Flags LockIndex CreateIndex ModifyIndex", INTEGER),
    ),
    "Status": _object(
        node=_object(
            **_each("name id cluster_id version role vote leader leader_name waits_for", TEXT),
            **_each("feature_level feature_level_known term generation data_index", INTEGER),
            **_each("first_index last_index commit_index applied_index snapshot_index", INTEGER),
            feature_level_held_by=_list(TEXT),
            lease=BOOLEAN,
            uptime_seconds=NUMBER,
        ),
        warnings=_list(TEXT),
        problems=_list(ref("Problem")),
        peers=_list(ref("Peer")),
    ),
    "Peer": _object(
        **_MEMBER,
        voter=BOOLEAN,
        state=TEXT,
        **_each("match_index next_index inflight last_contact_ms", INTEGER),
    ),
    "Members": _object(
        {
            "id": TEXT | {"description": "The member that the request has changed."},
            "notice": TEXT | {"description": "Whether the key of a member that leaves is revoked."},
        },
        cluster_id=TEXT,
        index=INTEGER,
        committed=BOOLEAN,
        joint=BOOLEAN,
        members=_list(ref("Member")),
    ),
    "Member": _object(
        **_MEMBER,
        suffrage=choice("voter learner outgoing"),
        leader=BOOLEAN,
        promotion=_or_null(_object(replaces=_or_null(TEXT))),
        caught_up=_or_null(BOOLEAN),
        state=_or_null(TEXT),
        **_each("match_index next_index last_contact_ms", _or_null(INTEGER)),
    ),
    "NewMember": _object(
        {"voter": BOOLEAN, **_each("replaces id ticket", TEXT)}, name=TEXT, address=TEXT
    ),
    "AclSwitch": _object({"default_policy": _POLICY}, enabled=BOOLEAN),
    "AclSwitched": _object(enabled=BOOLEAN, index=INTEGER),
    "CheckStarted": _object(index=INTEGER),
    "Check": _object(
        index=INTEGER,
        verdict=choice("equal different computing incomplete"),
        nodes=_list({"type": "object"}),
    ),
    "Overview": _object(
        {"type": choice("overview") | {"description": "Only in the stream."}},
        at_ms=TIME,
        state=choice("healthy degraded electing no-quorum starting"),
        **_each("node summary detail", TEXT),
        leader=_or_null(TEXT),
        leader_since_ms=_or_null(TIME),
        **_each("term last_index commit_index election_timeout_ms heartbeat_ms", INTEGER),
        **_MARGIN,
        nodes=_list(ref("Node")),
        problems=_list(ref("Problem")),
        events=_list(ref("ClusterEvent")),
        traffic=_object(step_ms=INTEGER, points=_list(ref("TrafficPoint"))),
    ),
    "Node": _object(
        **_MEMBER,
        voter=BOOLEAN,
        health=choice("healthy behind down"),
        role=_or_null(choice("leader follower pre-candidate candidate learner")),
        **_each("url version", _or_null(TEXT)),
        **_each("term last_index commit_index applied_index", _or_null(INTEGER)),
        **_each("lag last_contact_ms disk_free_bytes", _or_null(INTEGER)),
    ),
    "Problem": _object(
        **_each("kind title detail remedy", TEXT),
        severity=choice("down behind"),
        **_each("node command", _or_null(TEXT)),
    ),
    "ClusterEvent": _object(
        {**_each("observer members", TEXT), "duration_ms": INTEGER, "over": BOOLEAN},
        at_ms=TIME,
        kind=choice("started down back elected members outage"),
        node=TEXT,
        term=INTEGER,
    ),
    "TrafficPoint": _object(
        at_ms=TIME,
        **_each("reads writes", NUMBER | {"description": "Requests per second."}),
        **_each("read_p50_ms read_p99_ms write_p50_ms write_p99_ms", _or_null(NUMBER)),
    ),
    "StreamLine": {
        "anyOf": [ref("Overview"), _object(type=choice("raft"), events=_list(ref("Event")))]
    },
    "Event": _object(
        {
            **_each("to role reason", TEXT),
            **_each("index entries", INTEGER),
            "granted": BOOLEAN,
            "leader": _or_null(TEXT),
        },
        at_ms=TIME,
        kind=TEXT,
        node=TEXT,
        term=INTEGER,
    ),
    "Preview": _object(
        possible=BOOLEAN,
        **_each("summary command", TEXT),
        warnings=_list(TEXT),
        **_each("before after", _object(**_MARGIN)),
    ),
    "Tree": _object(
        entries=_list({"anyOf": [ref("Key"), ref("Folder")]}),
        next=_NEXT,
        **_COUNT,
        **_each("filtered writable stale", BOOLEAN),
    ),
    "Keys": _object(entries=_list(ref("Key")), next=_NEXT, stale=BOOLEAN),
    "Folder": _object(**_NAMES, folder=BOOLEAN, **_COUNT),
    "Key": _object(
        **_NAMES,
        folder=BOOLEAN,
        **_each("size modify_index", INTEGER),
        flags=TEXT | {"description": "An unsigned 64-bit number."},
        preview=_or_null(TEXT) | {"description": "The start of the value; null if it is binary."},
        session=_or_null(TEXT),
    ),
    "Context": _object(
        **_each("node version datacenter", TEXT),
        value_bytes_max=INTEGER,
        acl=ref("AclSwitch"),
        token=_or_null(
            _object(accessor=TEXT, description=TEXT, anonymous=BOOLEAN, policies=_list(TEXT))
        ),
        may=_object(**_each("operator_read operator_write acl_read acl_write", BOOLEAN)),
    ),
    "Access": _object(
        **_each("key explanation", TEXT),
        **_each("read write", BOOLEAN),
        decided_by=choice("rule default-policy acl-off"),
        rules=_list(_object(**_each("policy rule level", TEXT), decides=BOOLEAN)),
    ),
    "Text": _object(format=choice("json yaml toml"), text=TEXT),
    "Verdict": _object(
        valid=_or_null(BOOLEAN) | {"description": "Null if the text is too large or complex."},
        message=TEXT,
        **_each("line column", _or_null(INTEGER)),
    ),
}
