"""Detecting ACL settings that aren't in effect, without second-guessing an operator's command."""

import json
from functools import partial
from typing import Any

import pytest

from service.domain.codec import encode, stamp
from service.domain.commands import SwitchAcl
from service.features.ui import ignored_settings
from service.settings import load

STRICT = {"acl_enabled": "true", "acl_default_policy": "deny"}
FORMED_OPEN = SwitchAcl(enabled=False, denies=False, initial=True)
FORMED_ALLOWING = SwitchAcl(enabled=True, denies=False, initial=True)
FORMED_DENYING = SwitchAcl(enabled=True, denies=True, initial=True)


def is_reported(worker: Any, settings: dict[str, str]) -> bool:
    return bool(worker.reader.tables(partial(ignored_settings.find, load({}, flags=settings)))[0])


@pytest.mark.parametrize(
    ("commands", "settings", "expected"),
    [
        ([FORMED_OPEN], STRICT, True),
        ([FORMED_OPEN], {"acl_enabled": "true"}, True),
        ([FORMED_OPEN], {"acl_default_policy": "deny"}, True),
        ([FORMED_ALLOWING], STRICT, True),
        ([FORMED_OPEN], {}, False),
        ([FORMED_DENYING], STRICT, False),
        ([], STRICT, False),
        ([FORMED_DENYING, SwitchAcl(enabled=False)], STRICT, False),
        ([FORMED_OPEN, SwitchAcl(enabled=False)], STRICT, False),
        ([FORMED_DENYING, SwitchAcl(enabled=True, denies=False)], STRICT, False),
        ([FORMED_OPEN, SwitchAcl(enabled=True, denies=False)], STRICT, False),
    ],
)
def test_stricter_settings_are_reported_unless_a_command_set_the_mode(
    worker: Any, commands: list[SwitchAcl], settings: dict[str, str], *, expected: bool
) -> None:
    """These are the commands that earlier releases write."""
    for command in commands:
        worker.agent.apply(stamp(encode(command), 1))
    assert is_reported(worker, settings) is expected


def test_confirming_the_current_mode_ends_the_report(acl: Any) -> None:
    """The command changes nothing, so it isn't in the history."""
    acl.worker.agent.apply(stamp(encode(FORMED_ALLOWING), 1))
    assert is_reported(acl.worker, STRICT)
    body = json.dumps({"enabled": True, "default_policy": "allow"}).encode()
    assert acl.call("POST", "/v1/cluster/acl", body).status == 200
    assert not is_reported(acl.worker, STRICT)
