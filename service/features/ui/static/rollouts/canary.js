// The field that chooses the instance that gets a rollout's or a drill's change first.

import { h } from "../lib/dom.js";
import { field, input } from "../parts/form.js";

/** Return the field's `view`, and a `read()` function that returns the API's `Canary`. */
export function canaryField(plan) {
  // Free text, since the plan lists only the first 250 names, and a host works too.
  const name = input({ list: "canary-names", placeholder: "Automatic" });
  const names = h("datalist", { id: "canary-names" },
    plan?.Candidates?.map((value) => h("option", { value })));
  return {
    view: [field("First canary", name, "An instance's name or host."), names],
    read: () => name.value.trim() || undefined,
  };
}
