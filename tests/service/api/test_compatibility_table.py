"""The Consul compatibility table matches the actual routes."""

import re
from typing import Any

import pytest

from tests.tools.pages.compatibility import Endpoint, endpoints

STATUS = {"absent": 404, "refused": 501}
NOT_HERE = {404, 405, 501}


@pytest.mark.gate
@pytest.mark.parametrize(
    "endpoint", endpoints(), ids=lambda endpoint: f"{endpoint.methods} {endpoint.path}"
)
def test_each_endpoint_is_supported_or_refused_as_the_compatibility_table_says(
    worker: Any, endpoint: Endpoint
) -> None:
    path = re.sub(r"/[A-Z]+\Z", "/x", endpoint.path)
    if endpoint.path.endswith("/monitor"):
        path += "?loglevel=bogus"  # it would never end
    for method in endpoint.methods.split(", "):
        reply = worker.call(method, path, b"")
        missing = reply.status == 404 and reply.body.startswith(b"Unknown path.")
        if endpoint.verdict in STATUS:
            assert reply.status == STATUS[endpoint.verdict]
            assert reply.body
            assert missing == (endpoint.verdict == "absent")
        else:
            assert reply.status not in NOT_HERE - {404}
            assert not missing
