"""Measures the web UI inside the browser, so that the delays of the driver do not count."""

import statistics
from collections.abc import Callable

from tests.support.ui.tab import Tab

ROUNDS = 9
LOADED_BYTES = """performance.getEntries().filter((entry) => entry.transferSize)
  .map((entry) => entry.transferSize)"""
OPEN_FOLDER = """async (address) => {
  const { go } = await import(new URL("static/lib/router.js", document.baseURI));
  const start = performance.now();
  await go(address);
  do await new Promise(requestAnimationFrame); while (document.querySelector("[aria-busy=true]"));
  await new Promise((painted) => setTimeout(painted));
  return performance.now() - start;
}"""
WATCH_ELECTION = """async () => {
  const { cluster } = await import(new URL("static/cluster/connection.js", document.baseURI));
  const stage = document.querySelector(".stage");
  const start = Date.now();
  const isRequest = (event) => event.kind.endsWith("vote-request") && event.at_ms > start;
  new MutationObserver(() => {
    if (/hears no leader|starts the election/.test(stage.textContent)) window.shown ??= Date.now();
  }).observe(stage, { subtree: true, childList: true, characterData: true });
  window.electionDelay = () => window.shown - cluster.recording.events.find(isRequest).at_ms;
}"""


def first_load(tab: Tab) -> None:
    """Print what a new tab loads, with the headers of the responses."""
    tab.open("")
    sizes = tab.page.evaluate(LOADED_BYTES)
    print(f"first load: {sum(sizes):,} bytes in {len(sizes)} responses")


def folder(tab: Tab, address: str) -> None:
    """Print the time from following a link until the folder and its tree are painted."""
    tab.open("search")
    times = [tab.page.evaluate(OPEN_FOLDER, address) for _ in range(ROUNDS)]
    tab.sees(" keys")
    print(f"{address} opens in {statistics.median(times):.0f} ms (slowest: {max(times):.0f} ms)")


def election(tab: Tab, kill_leader: Callable[[], object]) -> None:
    """Kill the leader, and print how long after the first vote request the live page shows it."""
    tab.page.evaluate(WATCH_ELECTION)
    kill_leader()
    tab.sees("wins the election", ".stage")
    print(f"the election shows after {tab.page.evaluate('electionDelay()'):.0f} ms")
