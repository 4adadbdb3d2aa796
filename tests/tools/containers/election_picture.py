"""Takes a picture for docs/ui.md: the live page after the leader's container was killed.

``python -m tests.tools election-picture`` runs this program against the containers of ``make up``.
"""

import argparse

import requests

from tests.support.containers import TOP, Cluster
from tests.support.ui.tab import Tab, chromium
from tests.tools.ui.pictures import Camera, pause_at_a_vote


def main() -> None:
    """Kill the leader, save the pictures in ``.ui-pictures``, and start the leader again."""
    argparse.ArgumentParser(description=__doc__).parse_args()
    cluster = Cluster()
    leader = cluster.leader()
    with chromium() as browser, cluster.left_running():
        for _ in range(20):  # These requests fill the log strips, and change no key.
            requests.delete(f"{leader.url}/v1/kv/-/picture?cas=1", timeout=20)
        tab = Tab(browser, cluster.others(leader)[-1].url)
        camera = Camera(tab, TOP / ".ui-pictures")
        camera.take("compose-live", "live")
        pause_at_a_vote(tab, leader.name, lambda: cluster.stop([leader], kill=True))
        camera.take("compose-election")
