// Page that runs the draft as a drill: a deliberately bad change that tests the health checks.
// Because the values are harmful, there's no option to save them.

import { untrusted } from "../history/parts.js";
import { reasonFields, reasonInput } from "../keys/parts.js";
import { displayName } from "../keys/paths.js";
import { isProblem } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { navigate } from "../lib/router.js";
import { actions, field, form, input, linkButton, select, splitCommas } from "../parts/form.js";
import { pageHeader } from "../parts/layout.js";
import { errorNotice, notice } from "../parts/notice.js";
import { rolloutHref, trimDuration } from "../rollouts/api.js";
import { canaryField } from "../rollouts/canary.js";
import { deniedChoice } from "../rollouts/denied.js";
import { propose, submitChange } from "../rollouts/proposal.js";
import { errorHandler, errorRatesChoice } from "../rollouts/release.js";
import { applicationHref } from "./api.js";
import { draftView } from "./review.js";

export async function drillPage(application) {
  const { path } = application;
  return [
    pageHeader(`Drill in ${displayName(path)}`,
      "A drill sends a bad change to one instance to test your checks. No keys are written.",
      linkButton("Back to values", applicationHref(path))),
    await drillForm(application).catch((error) => errorNotice(error, "Can't start a drill")),
  ];
}

/** Return the drill's `plan`, or the `groups` to choose from if there are several. */
async function planDrill(diffs) {
  try {
    return { plan: await propose(diffs, { Drill: true, DryRun: true, Force: true }), groups: [] };
  } catch (error) {
    if (!isProblem(error, "group-required")) throw error;
    return { plan: null, groups: error.problem.groups };
  }
}

async function drillForm(application) {
  const { path, draft, writable } = application;
  const { diffs } = draft;
  if (!writable) return notice("bad", `Drills require write permission on ${displayName(path)}`);
  if (diffs.length === 0) {
    return notice("unknown", "Your draft is empty",
      "Enter a value that's valid but should break your application, then click “Run as drill”.");
  }
  const { plan, groups } = await planDrill(diffs);
  const bake = input({ placeholder: "Default", value: plan ? trimDuration(plan.Bake ?? "2m") : "" });
  const group = select([["", "Choose a group"], ...groups.map((name) => [name, name])], "");
  group.required = true;
  const [gates, reason] = [input(), reasonInput()];
  const ignoreErrorRates = h("input", { type: "checkbox" });
  const denied = deniedChoice(plan);
  const canary = canaryField(plan);

  async function start() {
    const fields = {
      Drill: true,
      Bake: bake.value.trim() || undefined,
      Group: group.value || undefined,
      Canary: canary.read(),
      Gates: splitCommas(gates),
      IgnoreErrorRates: ignoreErrorRates.checked || undefined,
      Force: denied.checkbox.checked || undefined,
    };
    // Drills never write keys, so skip conflict detection.
    const values = diffs.map((edit) => ({ ...edit, before: undefined }));
    const { ID } = await submitChange(values, fields, reason.value.trim());
    draft.clear();
    return reason.isConnected && navigate(rolloutHref(ID));
  }
  return h("div.release", form(() => start().catch(denied.onRefusal).catch(errorHandler(diffs)),
    draftView(application, diffs),
    h("div.blocker",
      notice("warning",
        ["This can break a live instance", plan && [", such as ", untrusted(plan.Hurts)]],
        plan?.Instances === 1 && "It's the only instance, so nothing else can handle its traffic.")),
    denied.view,
    h("div.rollout-fields",
      field("Bake time", bake, "How long to wait for a failure."),
      groups.length > 0 && field("Group", group, "A drill tests one group at a time."),
      canary.view,
      field("Gates (optional)", gates, "Gates from protection rules also apply.")),
    h("fieldset", errorRatesChoice(ignoreErrorRates, Boolean(plan?.Steps),
      "Use this to test a health check or a gate on its own.")),
    reasonFields(reason),
    actions(h("button.danger", "Start drill"))));
}
