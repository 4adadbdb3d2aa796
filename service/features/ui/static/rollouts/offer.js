// "Roll out" in the editor: whether it is possible, and the form that starts it.

import { exactName, parentOf } from "../keys/paths.js";
import { readKey } from "../keys/store.js";
import { fill, h } from "../lib/dom.js";
import { go } from "../lib/router.js";
import { counted, number } from "../lib/words.js";
import { actions, button, field, form, input, submitButton } from "../parts/form.js";
import { notice } from "../parts/notice.js";
import { newestHref, proposeRollout, rolloutHref } from "./record.js";

const BAKE = "2m";
/** A quarter of fewer instances is one, so a second step would add none. */
const SECOND_STEP_FROM = 5;

/** A protected prefix refuses all steps but its own, which a plan without steps then names. */
const planOf = ({ path }, value) =>
  proposeRollout(path, value, { Steps: ["1"], DryRun: true }).catch((error) => {
    if (!error.problem?.type.endsWith("protected")) throw error;
    return proposeRollout(path, value, { DryRun: true });
  });

function obstacleOf({ path, deadline }) {
  if (!parentOf(path)) return "the key is in no folder";
  if (exactName(path) === null) return "the key's name is not valid UTF-8";
  return deadline && "the key would lose its deadline";
}

/** A button and its explanation. If the new `value` can be rolled out, it calls `choose(plan)`. */
export function rolloutOffer(entry, value, choose) {
  let plan = null;
  const control = button("Roll out…", () => plan && choose(plan));
  const hint = h("p.hint", { id: "offer", "aria-busy": "true" }, "Looking for instances…");
  control.ariaDisabled = "true";
  control.setAttribute("aria-describedby", hint.id);

  async function explain() {
    const obstacle = obstacleOf(entry);
    if (obstacle) throw new Error(obstacle);
    const found = await planOf(entry, value);
    if (found.Steps?.length === 0) throw new Error("kvorum apply must write the first keys");
    plan = found;
    control.ariaDisabled = null;
    if (plan.Steps) return "This key is protected, so only a rollout can change it.";
    return "Saving gives the change to everyone at once. "
      + `${counted(plan.Instances, "instance")} could try it first in a rollout.`;
  }
  explain().catch(({ message }) => `No rollout is possible: ${message}`).then((text) => {
    fill(hint, text);
    hint.ariaBusy = "false";
  });
  return { control, hint };
}

/**
 * The form that starts a rollout.
 *
 * @param review `{ entry, value, plan }`, and `reason`, the field for the reason.
 * @param exits `back()` returns to the review. `conflict(theirs)` gets an entry that has changed.
 *     `failed(error)` gets an error after which no rollout has started.
 */
export function rolloutForm({ entry, value, plan, reason }, exits, ...content) {
  const usual = plan.Instances < SECOND_STEP_FROM ? "1" : "1, 25%";
  const steps = input({ required: true, value: plan.Steps?.join(", ") ?? usual });
  const bake = input({ required: true, value: plan.Bake ?? BAKE });

  async function start() {
    // The node refuses the rollout after any write since `Seen`. So the key is read after the plan.
    const { Index: Seen } = await planOf(entry, value);
    const stored = await readKey(entry.path);
    if (stored.version !== entry.version) return exits.conflict(stored);
    const fields = { Steps: steps.value.match(/[^\s,]+/g) ?? [""], Bake: bake.value.trim(), Seen };
    const { ID } = await proposeRollout(entry.path, value, fields, reason.value.trim());
    // The user may have left the page while the request was on its way.
    return steps.isConnected && go(rolloutHref(ID));
  }

  const explain = (error) => (error.uncertain
    ? notice("warning", "The rollout may or may not have started", error.message,
      h("a", { href: newestHref(parentOf(entry.path)) }, "Look at the newest rollout"))
    : exits.failed(error));

  return form(() => start().catch(explain),
    content,
    h("p.narrow",
      `${counted(plan.Instances, "instance")} could try this change. The key is written after the `,
      "last step. If an instance fails before that, the change is withdrawn."),
    plan.Unchecked > 0 && uncheckedNotice(plan),
    h("div.attribution",
      field("Steps", steps, "How many instances run the change in each step, in total."),
      field("Bake time", bake, "How long each step lasts.")),
    actions(submitButton("Start the rollout"), button("Back", exits.back)));
}

const uncheckedNotice = ({ Unchecked, Instances }) =>
  notice("warning",
    `${number(Unchecked)} of ${number(Instances)} ${Unchecked > 1 ? "have" : "has"} no health check`,
    "Without one, an instance counts as healthy as long as it runs.",
    h("p", "Give ", h("code", "healthy="), " to ", h("code", "kvorum.settings"), ", or ",
      h("code", "--check"), " to ", h("code", "kvorum exec"), "."));
