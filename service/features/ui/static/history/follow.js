// Keeps a part of a page up to date.
//
// The tab asks for the first change since its last question. A stream of /v1/watch would occupy
// another of the browser's six connections, and would send every value of a busy cluster.

import { get, request } from "../lib/api.js";
import { fill, focus, h } from "../lib/dom.js";
import { reload } from "../lib/router.js";
import { learnSecrets } from "../values/declared-secrets.js";
import { indexOf } from "./record.js";

const INTERVAL_MS = 2000;
// A purge is not a change of keys, so only a new load finds that an old value is gone.
const RELOAD_MS = 30_000;
const CONTROLS = "a, button, summary, input";

/**
 * An element that shows `draw(await load())`, and shows it again if a change alters the data.
 *
 * @param filter Selects the changes that matter; see `filterOf`.
 */
export async function followed({ signal, context }, filter, load, draw) {
  let data = await load();
  const element = h("div.followed", draw(data));
  let since = context.history?.index;
  let loadedAt = Date.now();

  async function update() {
    const { body, headers } = await request("GET", `changes?${filter}&since=${since}&limit=1`)
      // The history is incomplete since that index, for example after a restore.
      .catch(async (error) => {
        if (![400, 410].includes(error.status)) throw error;
        return { body: null, headers: (await request("GET", "heads?limit=1&stale")).headers };
      });
    if (body?.changes.length !== 0 || Date.now() - loadedAt > RELOAD_MS) {
      const fresh = await load();
      // A new value may belong to a new schema.
      learnSecrets(await get("ui/context"));
      if (isInUse(element)) return;
      if (fingerprint(fresh) !== fingerprint(data)) redraw(element, () => draw(fresh));
      [data, loadedAt] = [fresh, Date.now()];
    }
    since = indexOf(headers);
  }

  async function keepUpdating() {
    while (true) {
      await new Promise((resolve) => setTimeout(resolve, INTERVAL_MS));
      if (signal.aborted) return;
      if (document.hidden || isInUse(element)) continue;
      // The banner tells of a lost node. A new visit explains a token that has lost its rights.
      await update().catch((error) => error.status === 403 && !signal.aborted && reload());
    }
  }
  if (context.history) keepUpdating();
  return element;
}

/** An entry's version stands for its value, which can be large. */
const fingerprint = (data) =>
  JSON.stringify(data, (_, value) => (value instanceof Uint8Array ? null : value));

/** Whether the user is typing in the element, or has selected some of its text. */
function isInUse(element) {
  const selection = getSelection();
  return Boolean(element.querySelector("form :is(input, select, textarea):focus, [type=search]:focus"))
    || (!selection.isCollapsed && element.contains(selection.anchorNode));
}

/** Replace the content, and keep the keyboard's place and what the user has unfolded. */
function redraw(element, draw) {
  const nameOf = (control) => control.ariaLabel ?? control.getAttribute("href") ?? control.textContent;
  const named = (name) => [...element.querySelectorAll(CONTROLS)].find((c) => nameOf(c) === name);
  const { activeElement } = document;
  const hadFocus = element.contains(activeElement);
  const unfolded = [...element.querySelectorAll("[open] > summary")].map(nameOf);
  fill(element, draw());
  for (const name of unfolded) named(name)?.closest("details")?.setAttribute("open", "");
  if (hadFocus) focus(named(nameOf(activeElement)) ?? element, { preventScroll: true });
}
