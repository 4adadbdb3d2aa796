"""An index of one cluster is not used in another one."""

from contextlib import closing
from unittest.mock import Mock

import pytest

from kvorum import Client, HistoryGone
from kvorum.live.prefixes import Prefixes
from kvorum.live.remote import Remote
from tests.support.trial_node import PREFIX, TrialNode


def test_watch_ends_if_the_cluster_was_replaced() -> None:
    """The stand-in accepts any index, like a node of version 1.1."""
    with TrialNode(size=1) as node, Client(node.url) as client:
        watch, remote = client.watch(since=1), Remote(client, Prefixes(PREFIX))
        with closing(watch.connect()) as first, closing(remote.node):
            next(first)
            live, node.cluster = remote.watch(remote.read(), "process"), "new"
            for one in (watch, live, client.watch(since=1, cluster=watch.cluster)):
                with pytest.raises(HistoryGone, match="c was replaced by new"):
                    next(one.events())


def test_requests_with_an_index_name_its_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    """A dry run and a first page name none, so that a client can begin again."""
    with TrialNode() as node, Client(node.url) as client:
        client.call("GET", "/v1/settings")
        ask = Mock(side_effect=[([], b"next"), ([], None), *[Mock(index=1)] * 6])
        monkeypatch.setattr(Client, "_ask", ask)
        list(client.changes())
        client.revert(1, dry_run=True)
        client.revert(1)
        client.rollback("a/", 1, seen=1)
        client.apply("a/", {}, seen=1)
        client.rollout("1")
        client.promote("1")
    named = [one.args[0].headers.get("X-Kvorum-Cluster") for one in ask.call_args_list]
    assert named == [None, "c", None, *"ccccc"]
