"""Record a real failover in Raft live as failover.gif, and refresh the UI guide's screenshot.

The script starts three nodes with the default timeouts, writes keys, kills the leader with SIGKILL,
and restarts it. The election itself is too fast to watch, so that part steps through the page's own
replay. The rest plays in real time, minus part of the wait for the node to start.
"""

import argparse
import base64
import io
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from PIL import Image
from playwright.sync_api import Browser, expect

from tests.support.cluster import Cluster, Node
from tests.support.ui.tab import Tab, chromium

IMAGES = Path(__file__).parents[3] / "docs" / "images"
# This is the narrowest window with two columns, so text stays legible at a README's width.
VIEWPORT = {"width": 960, "height": 610}
FRAME_MS = 50
WRITE_INTERVAL_MS = 900
REPLAY_STEP_MS = 1700
GIF_BYTES_MAX = 2_000_000

# Show only the diagram, the events, and the logs, below a caption that says what the script does.
STYLE = """
body > :not(main), main > :not(:has(.stage)), .live-view:has(h1), .controls, .steps > p {
  display: none !important;
}
html { overflow: hidden; }
body::before {
  content: attr(data-caption);
  padding: 8px var(--gutter);
  background: var(--ink);
  color: var(--paper);
  font-size: 18px;
  font-weight: 600;
}
main { padding-top: 20px !important; }
.stage { height: 366px; grid-template-columns: 420px 1fr; column-gap: 24px; }
.stage .legend { margin-top: 12px; }
.narration { min-height: 150px; }
.steps .events { max-height: 185px; overflow: hidden; }
"""


class Recorder:
    """Collect captioned frames from a browser tab.

    :ivar frames: one PNG for every :data:`FRAME_MS` milliseconds of the animation.
    """

    def __init__(self, tab: Tab) -> None:
        self.frames: list[bytes] = []
        self._page = tab.page
        self._painted: dict[float, bytes] = {}
        self._session = tab.page.context.new_cdp_session(tab.page)
        self._session.on("Page.screencastFrame", self._on_frame)

    def _on_frame(self, frame: dict[str, Any]) -> None:
        self._painted[frame["metadata"]["timestamp"]] = base64.b64decode(frame["data"])
        self._session.send("Page.screencastFrameAck", {"sessionId": frame["sessionId"]})

    def _capture(self, caption: str) -> bytes:
        self._page.evaluate("(text) => { document.body.dataset.caption = text; }", caption)
        return self._page.screenshot()

    def still(self, caption: str, duration_ms: int) -> None:
        """Show the page as it is now for ``duration_ms``."""
        self.frames += [self._capture(caption)] * (duration_ms // FRAME_MS)

    @contextmanager
    def scene(self, caption: str, duration_ms: int) -> Iterator[None]:
        """Record the page while the block runs, and keep the last ``duration_ms``."""
        self._painted = {0.0: self._capture(caption)}
        self._session.send("Page.startScreencast", {"format": "png", "everyNthFrame": 2})
        yield
        ended = time.time()
        self._session.send("Page.stopScreencast")
        for remaining_ms in range(duration_ms, 0, -FRAME_MS):
            moment = ended - remaining_ms / 1000
            self.frames.append(self._painted[max(at for at in self._painted if at <= moment)])

    def save(self, path: Path) -> None:
        """Write a looping GIF. With a shared palette, each frame only stores what changed."""
        images = [Image.open(io.BytesIO(frame)) for frame in self.frames]
        samples = images[::20]
        width, height = images[0].size
        sheet = Image.new("RGB", (width, height * len(samples)))
        for row, sample in enumerate(samples):
            sheet.paste(sample, (0, row * height))
        palette = sheet.quantize(128, Image.Quantize.MAXCOVERAGE)
        first, *rest = (
            image.convert("RGB").quantize(palette=palette, dither=Image.Dither.NONE)
            for image in images
        )
        first.save(path, save_all=True, append_images=rest, duration=FRAME_MS, loop=0)


def write_keys(tab: Tab, node: Node, count: int) -> None:
    """Write through ``node``, slowly enough for a viewer to follow each entry."""
    for number in range(count):
        node.store("shop/orders", b"%d" % number)
        tab.page.wait_for_timeout(WRITE_INTERVAL_MS)


def pause_at(tab: Tab, event: str) -> None:
    """Pause Raft live at the latest event whose description contains ``event``."""
    tab.page.locator(".events button", has_text=event).first.dispatch_event("click")
    tab.expect_text(event, ".sentence")


def go_live(tab: Tab) -> None:
    """Leave the replay, even though its controls are hidden."""
    tab.page.get_by_text("Go live").dispatch_event("click")
    tab.expect_text("live", ".controls time")


def record(browser: Browser, cluster: Cluster, directory: Path) -> list[str]:
    """Run the failover, save both images in ``directory``, and return any page errors."""
    leader, _, observer = cluster.nodes
    cluster.transfer_leadership(leader)
    for number in range(16):
        observer.store("shop/orders", b"%d" % number)
    tab = Tab(browser, observer.url, viewport=VIEWPORT, bypass_csp=True)
    tab.open("live")
    tab.expect_text(f"{leader.name} is the leader", ".sentence")
    style = tab.page.add_style_tag(content=STYLE)
    recorder = Recorder(tab)

    with recorder.scene("1. Three nodes replicate every write", 3500):
        write_keys(tab, observer, 5)

    leader.kill()
    winner = cluster.leader().name
    pause_at(tab, f"{leader.name} stops responding")
    recorder.still("2. Kill the leader", REPLAY_STEP_MS)
    steps = (f"{winner} can't connect", f"{winner} starts the election", f"votes for {winner}")
    for event in steps:
        go_live(tab)  # A paused page doesn't list later events.
        pause_at(tab, event)
        recorder.still("3. The others hold an election (replayed step by step)", REPLAY_STEP_MS)
    go_live(tab)
    with recorder.scene("4. Writes continue on two nodes", 4000):
        write_keys(tab, observer, 5)

    with recorder.scene(f"5. Restart {leader.name}, and it catches up", 6000):
        leader.start()
        expect(tab.page.locator(".ring .follower")).to_have_count(2)
        write_keys(tab, observer, 4)
        expect(tab.page.locator(".log > .quiet")).to_have_text(["up to date"] * 3)

    style.evaluate("(element) => element.remove()")
    tab.page.set_viewport_size({"width": 1440, "height": 720})
    pause_at(tab, f"votes for {winner}")
    tab.page.screenshot(path=directory / "ui-live-light.png", full_page=True)
    tab.page.close()
    recorder.save(directory / "failover.gif")
    return tab.faults


def main() -> str | None:
    """Make the recording, and return an error message if it isn't fit to publish."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--out", type=Path, default=IMAGES, help="default: docs/images")
    out = parser.parse_args().out
    out.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as directory, chromium() as browser:
        cluster = Cluster(Path(directory), prefix="node")
        try:
            cluster.start_all()
            errors = record(browser, cluster, out)
        finally:
            cluster.kill_all()
    size = (out / "failover.gif").stat().st_size
    print(f"Wrote failover.gif ({size:,} bytes) and ui-live-light.png to {out}")
    if size > GIF_BYTES_MAX:
        errors.append(f"failover.gif exceeds the limit of {GIF_BYTES_MAX:,} bytes")
    return "\n".join(errors) or None
