"""Keeps a restore from exposing data that ACLs protected. A restore never changes the ACL mode."""

from http import HTTPStatus

from service.api.http.errors import ApiError
from service.features.backup.parts import RestoreParts
from service.store.rows.acl import AclMode

MODES = ("off", "allow", "deny")
"""The names of the ACL modes in a snapshot's header, indexed by :attr:`AclMode.strictness`."""


def check(parts: RestoreParts, cluster_id: str, mode: AclMode) -> None:
    """Raise ``ApiError`` if a cluster in this mode would protect the snapshot less than its own."""
    header = parts.header
    saved_mode = header.acl_mode
    if saved_mode not in MODES:  # Consul and releases before 3.0 don't record it
        saved_mode = "deny" if parts.has_acl_records or header.left_out else "off"
    elif saved_mode == "allow" and header.left_out and header.cluster_id != cluster_id:
        saved_mode = "deny"  # the rules that denied access are missing
    if mode.strictness >= MODES.index(saved_mode):
        return
    option = " --default-policy allow" if saved_mode == "allow" else ""
    state = "allows requests without a token" if mode.enabled else "has them disabled"
    bootstrap = "" if mode.enabled else " and 'kvorum acl bootstrap'"
    raise ApiError(
        HTTPStatus.CONFLICT.value,
        f"nothing was restored: the snapshot is from a cluster with ACLs, but this one {state}, so"
        f" anyone could read the restored keys and tokens. Run 'kvorum acl enable{option}'"
        f"{bootstrap}, and then restore with a management token in KVORUM_HTTP_TOKEN. If"
        " applications use this cluster, see docs/operations/acls.md first. To restore without"
        " protection, use 'kvorum snapshot restore --unprotected' or add ?unprotected=true",
    )
