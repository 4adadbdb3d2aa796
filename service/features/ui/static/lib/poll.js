// Repeats a request while the user can see its result.

/** A slow response means a busy node, so it leads to a long pause. */
const PAUSE_PER_RESPONSE_TIME = 10;
const PAUSE_MS_MAX = 15_000;

export const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/**
 * Call `update()` now, and then again while the tab is visible, until `signal` fires.
 * `update` returns the shortest pause before the next call in ms, or null to end.
 * The returned promise waits for the first call.
 */
export async function poll(signal, update) {
  async function timedUpdate() {
    const start = performance.now();
    const least = await update();
    const fair = (performance.now() - start) * PAUSE_PER_RESPONSE_TIME;
    return least && Math.min(Math.max(least, fair), PAUSE_MS_MAX);
  }

  async function repeat(pauseMs) {
    while (pauseMs) {
      await sleep(pauseMs);
      if (signal.aborted) return;
      if (!document.hidden) pauseMs = await timedUpdate();
    }
  }
  repeat(await timedUpdate());
}
