"""The advice that follows a plan's diff."""

from typing import Any
from unittest.mock import MagicMock

import pytest

from kvorum.cli.changes.plan_notes import note_extra_keys, show_notes


def test_the_warning_about_one_instance_covers_every_way_to_name_it(
    capsys: pytest.CaptureFixture[str],
) -> None:
    show_notes(
        MagicMock(),
        MagicMock(instances=1, drill_target="", untried=0, count=0, keys=[], unconfirmed=""),
        suggests_repair=False,
    )
    warning = capsys.readouterr().err.splitlines()[0]
    assert all(part in warning for part in ("only one instance", "name=", "--name"))


@pytest.mark.parametrize("name", ["db.host", "hosts[0]", "other"])
def test_the_note_about_kept_keys_says_if_the_input_has_them_under_flat_names(
    capsys: pytest.CaptureFixture[str], name: str
) -> None:
    client: Any = MagicMock(keys=lambda _prefix: ["p/db/host", "p/hosts/0"])
    note_extra_keys(client, "p/", {f"p/{name}": b"x"})
    note = capsys.readouterr().err
    assert "'db/host', 'hosts/0'" in note
    assert ("add --prune" in note) == (name == "other")
    assert (f"{name!r} is a separate key" in note) == (name != "other")
