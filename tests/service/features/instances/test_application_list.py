"""The application list on the UI's home page shares its limits fairly between tokens."""

import pytest

from service.features.ui import application_routes
from tests.support.acl_admin import MAY_REPORT, AclAdmin
from tests.support.reporting import Agents


def test_invented_prefixes_do_not_crowd_out_other_applications(
    guarded: Agents, acl: AclAdmin, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Other applications keep both their place in the list and their incident details."""
    monkeypatch.setattr(application_routes, "APPLICATIONS_MAX", 4)
    monkeypatch.setattr(application_routes, "INCIDENTS_MAX", 1)
    guarded.call("PUT", "/v1/schema/wiki/", {"type": "object"})
    guarded.report("shop", Prefixes=["shop/"], Check={"Failing": True})
    guarded.report("blog", Prefixes=["blog/prod/"])
    guarded.token = acl.token('key_prefix "blog/" { policy = "read" }' + MAY_REPORT)["SecretID"]
    invented = [f"blog/{number}/" for number in range(5)]
    guarded.report("flood", Prefixes=[*invented, "blog/prod/"], Check={"Failing": False})
    guarded.report("failing", Prefixes=invented, Check={"Failing": True})

    guarded.token = acl.secret
    _, response = guarded.call("GET", "/v1/applications")

    listed = {application["Prefix"]: application for application in response["Applications"]}
    assert list(listed) == ["blog/0/", "blog/prod/", "shop/", "wiki/"]
    assert listed["shop/"]["Incident"]
    assert response["More"]
