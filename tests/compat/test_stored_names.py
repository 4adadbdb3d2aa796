"""Pins the stored names that no golden file's responses depend on.

A reader treats a missing name as its default, so renaming one would silently drop users' data.
"""

import json
from pathlib import Path

from kvorum.live.disk_cache import DiskCache
from kvorum.live.prefixes import Snapshot
from kvorum.snapshots import state_bin
from service.agent.integrity import lost_indexes
from service.agent.tasks import acl_maintenance, acl_switch
from service.features.history.deadlines import TTL_MARK
from service.store.rows.internal_values import ACL_MODE_CHOSEN


def test_snapshot_header() -> None:
    assert (state_bin.LEFT_OUT, state_bin.SAVED_AT) == (b"KvorumLeftOut", b"KvorumSavedAt")
    assert (state_bin.CLUSTER, state_bin.ACL_MODE) == (b"KvorumCluster", b"KvorumACL")


def test_data_directory() -> None:
    assert acl_switch._SETTINGS_RECORD == "acl-settings"
    assert acl_maintenance._SECRETS_RECORD == "acl-initial-management"
    assert (lost_indexes.RECORD, ACL_MODE_CHOSEN) == ("lost-indexes", "acl-mode-chosen")
    assert TTL_MARK == " (TTL)"


def test_disk_cache(tmp_path: Path) -> None:
    cache = DiskCache(tmp_path, [], ["app/"], ("App", ""))
    cache.store(Snapshot("cluster", 2, 2, {}, frozenset({"app/"})))
    assert json.loads(cache.path.read_text())["Expired"] == ["app/"]
