"""Policies that set one attribute to two different values."""

import json
from unittest import mock

import pytest

from tests.support.acl_admin import AclAdmin

READ_THEN_WRITE = 'acl = "read"\nacl = "write"'


@pytest.mark.parametrize(
    "rules",
    [
        READ_THEN_WRITE,
        'operator = "read" Operator = "write"',
        '{"acl": "read", "acl": "write"}',
        'key_prefix "a" { policy = "read" policy = "write" }',
        '{"key": {"a": {"policy": "read", "policy": "write"}}}',
    ],
)
def test_new_policy_with_conflicting_values_is_rejected(acl: AclAdmin, rules: str) -> None:
    """The error names both values."""
    status, message = acl.put("/v1/acl/policy", {"Name": "p", "Rules": rules})
    assert status != 200
    assert 'is set to both "read" and "write"' in message


def test_unambiguous_repetition_is_accepted(acl: AclAdmin) -> None:
    """Separate rules for one name have a documented precedence, regardless of their order."""
    acl.token('acl = "read" acl = "read" key "a" { policy = "deny" } key "a" { policy = "read" }')


def test_stored_policy_with_conflicting_values_keeps_working(acl: AclAdmin) -> None:
    """It can be renamed, but any change to its rules has to resolve the conflict."""
    with mock.patch("service.api.acl.policies.read_rules"):
        secret = acl.token(READ_THEN_WRITE)["SecretID"]
    path = "/v1/acl/policy/" + json.loads(acl.get("/v1/acl/policy/name/p")[1])["ID"]
    assert acl.put(path, {"Name": "renamed", "Rules": READ_THEN_WRITE}, secret)[0] == 200
    edited = {"Name": "renamed", "Rules": READ_THEN_WRITE + '\noperator = "read"'}
    assert "is set to both" in acl.put(path, edited)[1]
