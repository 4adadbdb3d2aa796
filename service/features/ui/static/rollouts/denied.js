// Warns about processes whose tokens aren't allowed to report, which keep a rollout from starting.

import { untrusted } from "../history/parts.js";
import { isProblem } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { notice } from "../parts/notice.js";

export const deniedNotice = (messages = []) =>
  messages.length > 0 && notice("warning", "Some processes aren't allowed to report",
    "A new rule takes effect within 10 seconds, without a restart.",
    messages.map((message) => h("p", untrusted(message))));

/** Return a `view` that offers to go ahead, its `checkbox`, and a handler for a refused start. */
export function deniedChoice(plan) {
  const checkbox = h("input", { type: "checkbox" });
  const view = h("div.blocker");
  const show = (messages = []) => fill(view, deniedNotice(messages),
    messages.length > 0 && h("label.choice", checkbox, "Go ahead without these processes"));
  show(plan?.Denied);

  function onRefusal(error) {
    if (!isProblem(error, "reports-denied")) throw error;
    show(error.problem.denied);
    return notice("bad", "Nothing was started",
      "Add one of the rules above, or choose to go ahead without these processes.");
  }
  return { view, checkbox, onRefusal };
}
