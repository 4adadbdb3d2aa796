"""Keeps snapshots from exposing data that ACLs protected. A restore never changes the ACL mode."""

from http import HTTPStatus
from sqlite3 import Connection

from service.api.acl.policies import read_rules
from service.api.acl.resolver import DENIED, is_expired
from service.api.http.errors import ApiError
from service.domain.acl.authorizer import Authorizer
from service.domain.acl.records import ANONYMOUS_ID, secret_hash
from service.features.backup.acl import describe_omitted
from service.features.backup.parts import RestoreParts
from service.settings import Settings
from service.store.rows import acl as acl_rows
from service.store.rows import grants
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


def check_save(settings: Settings, secret: str, connection: Connection) -> None:
    """With ACLs disabled, require a management token if the snapshot would contain credentials.

    They still work on the cluster that they were restored from, or once ACLs are enabled again.

    :param connection: the snapshot's own transaction. Anyone can restore their own tokens while
        ACLs are disabled, so a token from any other state proves nothing.
    """
    acl = acl_rows.read_all(connection)
    include_secrets = settings.acl_secrets == "shown"
    if acl.tokens.keys() <= {ANONYMOUS_ID} or describe_omitted(
        acl, include_secrets=include_secrets
    ):
        return
    token = acl_rows.find_token(connection, secret_hash(secret))
    if token and not is_expired(token):
        records = grants.with_links(token, connection)
        rules = grants.all_rules(settings.datacenter, records, read_rules)
        if Authorizer(rules, default_allows=False).can_manage():
            return
    raise ApiError(
        HTTPStatus.FORBIDDEN.value,
        f"{DENIED}: ACLs are disabled, but a snapshot would contain the secrets of the stored"
        " tokens, so it requires a management token in KVORUM_HTTP_TOKEN. If you no longer have"
        " one, run 'kvorum acl enable --default-policy allow', and then follow"
        " docs/operations/acls.md#recover-from-a-lost-management-token",
    )
