// The rollout detail page, which updates live until the rollout finishes.

import { parseDiff } from "../history/api.js";
import {
  changeLink, changeTime, claimedName, diffList, revertHref, shortenAccessors, untrusted,
  verifiedName,
} from "../history/parts.js";
import { unregisteredNotice } from "../instances/registration.js";
import { reasonInput } from "../keys/parts.js";
import { encodeExactKey } from "../keys/paths.js";
import { checkAccess } from "../keys/store.js";
import { get } from "../lib/api.js";
import { fill, focus, h, patch } from "../lib/dom.js";
import { formatList, formatSeconds, pluralize } from "../lib/format.js";
import { poll } from "../lib/poll.js";
import { reload, setTitle } from "../lib/router.js";
import { actions, button, field, form, linkButton, submitButton } from "../parts/form.js";
import { detailList, pageHeader } from "../parts/layout.js";
import { errorNotice, notice } from "../parts/notice.js";
import {
  endRollout, isActive, parseDurationMs, readRollout, rolloutsHref, soleFailedInstance, wasWritten,
} from "./api.js";
import { prefixLink, rolloutStatus } from "./parts.js";
import { progressView } from "./progress.js";
import { editAgain, hasWholeChange } from "./retry.js";

const POLL_INTERVAL_MS = 1000;

/** Render the page. `rollout` must have been fetched with its keys. */
export async function rolloutPage(rollout, { signal, context }) {
  const path = encodeExactKey(rollout.Keys?.[0]?.Key ?? rollout.Prefix);
  const { write: canWrite } = await checkAccess(path).catch(() => ({ write: true }));
  // Don't offer to retry a drill, since its values are deliberately bad.
  const retry = !rollout.Drill && hasWholeChange(rollout)
    && ((ended) => editAgain({ ...ended, Keys: rollout.Keys }, context.token?.accessor));
  return new LiveRollout(rollout, canWrite, retry, signal).element;
}

class LiveRollout {
  #rollout;
  #canWrite;
  #retry;
  #signal;
  /** The /v1/clients response. While it's null, instance states are inferred from the rollout. */
  #instanceList = null;
  #isStale = false;
  #isBusy = false;
  #head = h("div", { "aria-live": "polite" });
  #outcome = h("div", { role: "status" });
  #progress = h("div");
  #details = h("div");

  constructor(rollout, canWrite, retry, signal) {
    this.#retry = retry;
    [this.#rollout, this.#canWrite, this.#signal] = [rollout, canWrite, signal];
    this.element = h("div.rollout", this.#head, this.#outcome, this.#progress,
      h("div.with-aside", changesView(rollout), this.#details));
    this.#draw();
    if (!isActive(rollout)) return;
    // Poll separately so that a slow instance list doesn't delay status updates.
    poll(signal, () => this.#updateRollout());
    poll(signal, () => this.#updateInstances());
  }

  async #updateRollout() {
    try {
      const previous = this.#rollout;
      const fresh = await readRollout(previous.ID);
      // Don't overwrite the result of an abort or promotion that finished in the meantime.
      if (this.#rollout === previous) this.#rollout = fresh;
      this.#isStale = false;
    } catch (error) {
      // If the token has lost access, reload to show the error page.
      if ([403, 404].includes(error.status) && !this.#signal.aborted) reload();
      this.#isStale = true;
    }
    return this.#draw();
  }

  async #updateInstances() {
    this.#instanceList =
      await get(`clients?prefix=${encodeExactKey(this.#rollout.Prefix)}`).catch(() => null);
    return this.#draw();
  }

  /** Render the page. Return the next polling interval, or null if the rollout has finished. */
  #draw() {
    if (this.#signal.aborted) return null;
    const rollout = this.#rollout;
    const hadFocus = this.#head.contains(document.activeElement);
    const isLive = isActive(rollout);
    if (rollout.State !== "trying") this.#outcome.querySelector("form")?.remove();
    setTitle(`${rolloutStatus(rollout).label}: rollout ${rollout.ID}`);
    patch(this.#head, head(rollout, this.#canWrite ? this.#buttons() : []),
      isLive && rollout.Unread?.length > 0 && notice("warning",
        ["None of the current canaries read ", untrusted(formatList(rollout.Unread))],
        "Check for typos."),
      isLive && this.#isStale && notice("warning", "This may be out of date",
        "Couldn't refresh the status. The rollout runs on the cluster and doesn't depend on this page."));
    const unreachable = isLive ? this.#instanceList?.Unreachable : null;
    patch(this.#progress,
      rollout.Steps.length > 0 && !rollout.Drill && progressView(rollout, this.#instanceList),
      unreachable?.length > 0
        && h("p.hint", `${formatList(unreachable)} didn't respond, so some instances may be missing.`));
    this.#progress.classList.toggle("outdated", isLive && this.#isStale);
    patch(this.#details, h("h2", "Details"), rolloutDetails(rollout));
    if (hadFocus && !this.#head.contains(document.activeElement)) focus(this.#head);
    return isLive ? POLL_INTERVAL_MS : null;
  }

  #buttons() {
    if (!isActive(this.#rollout)) {
      // `detail` is the click count. Double-clicking Abort must not trigger this button too.
      const retry = ({ detail }) => detail > 1 || this.#retry(this.#rollout);
      const canRetry = this.#rollout.State === "withdrawn" && this.#retry;
      return canRetry ? [button("Edit and try again", retry, "primary")] : [];
    }
    const isWritten = this.#rollout.State === "confirming";
    // Ignore the second click of a double-click, which could hit the next state's button.
    const run = (verb) => ({ detail }) => detail > 1 || this.#isBusy || this.#end(verb);
    const buttons = [
      button(isWritten ? "Abort and revert" : "Abort", run("abort"), "button bad"),
    ];
    const promotion = isWritten ? "Mark as done" : "Promote now";
    if (!this.#rollout.Drill) buttons.push(button(promotion, run("promote")));
    for (const control of buttons) control.ariaDisabled = this.#isBusy ? "true" : null;
    return buttons;
  }

  #askForReason() {
    const reason = reasonInput();
    fill(this.#outcome, form(() => this.#end("promote", reason.value.trim()),
      field("Reason", reason, "The prefix is protected, so skipping steps fires an alert."),
      actions(submitButton("Promote as an emergency"))));
    reason.focus();
  }

  async #end(verb, reason) {
    this.#isBusy = true;
    this.#draw();
    fill(this.#outcome, h("p.quiet.delayed", "Waiting for the cluster…"));
    try {
      const fresh = await endRollout(this.#rollout.ID, verb, reason);
      if (isActive(this.#rollout)) this.#rollout = { ...this.#rollout, ...fresh };
      fill(this.#outcome);
    } catch (error) {
      fill(this.#outcome, errorNotice(error, verb === "abort" ? "Not aborted" : "Not promoted"));
      if (error.problem?.type.endsWith("protected")) this.#askForReason();
    }
    this.#isBusy = false;
    this.#draw();
  }
}

/** Return the header's `title`, `lead`, and `detail`. */
function headerText(rollout) {
  const { State, Summary, Reason, Cause, Promoted, Steps, Drill } = rollout;
  const { label, tone } = rolloutStatus(rollout);
  if (Drill) {
    const lead = untrusted(shortenAccessors(Summary));
    return { title: h(`span.${tone}`, label), lead, detail: Drill.Advice.join(" ") };
  }
  if (State === "trying") {
    return { title: untrusted(Summary), lead: "The rollout aborts automatically if canaries fail." };
  }
  if (State === "confirming") {
    const lead = "The change is live and will be reverted if 10% of any instance group fails.";
    return { title: "Promoted, monitoring instances", lead };
  }
  // Rollouts that finished before feature level 6 have no structured cause.
  if (!Cause) return { title: h(`span.${tone}`, label), lead: untrusted(shortenAccessors(Summary)) };
  const state = h(`span.${tone}`, `${label}: `);
  const detail = soleFailedInstance(rollout)
    ? Cause.Advice
    : Reason !== Cause.Title && shortenAccessors(Reason);
  if (State === "done") {
    const isPromoted = Promoted || Cause.Kind === "promoted";
    const lead = isPromoted ? "Promoted manually." : "All steps passed.";
    return { title: [state, describeOutcome(rollout)], lead: Steps.length > 0 && lead, detail };
  }
  return { title: [state, untrusted(Cause.Title), "."], lead: describeOutcome(rollout), detail };
}

/** Describe whether a finished rollout's change was applied. */
function describeOutcome({ State, Count, Index, Total, Instances, Failed }) {
  if (Count === 0) return "No values were changed.";
  if (State === "done") return `${pluralize(Count, "key")} ${Count === 1 ? "was" : "were"} written.`;
  if (State === "unconfirmed") return "The change is still live.";
  if (Index > 0) return "The change was reverted.";
  const otherCount = Total - Instances.length;
  const hasFailedElsewhere = Failed.some((name) => !Instances.includes(name));
  if (otherCount < 1 || hasFailedElsewhere) return "No keys were written.";
  return `The other ${otherCount > 1 ? pluralize(otherCount, "instance") : "instance"} never received the change.`;
}

function head(rollout, buttons) {
  const { title, lead, detail } = headerText(rollout);
  const listLink = h("a", { href: rolloutsHref(encodeExactKey(rollout.Prefix)) }, "Rollouts");
  return [
    h("p.origin", listLink, ` › ${rollout.ID} in `, prefixLink(rollout)),
    pageHeader(title, lead, ...buttons),
    Boolean(rollout.Waiting) && h("p.detail", "Waiting for ", untrusted(rollout.Waiting), "."),
    Boolean(detail) && h("p.detail", "Details: ", untrusted(detail)),
    wasWritten(rollout)
      && unregisteredNotice("The rollout didn't monitor these unregistered processes",
        rollout.Unregistered),
    rollout.State === "unconfirmed" && notice("warning", "Couldn't verify that this change is healthy",
      "Monitoring has ended. Check your instances, and revert the change if they're failing.",
      h("div.actions", linkButton("Revert this change…", revertHref(rollout.Index)))),
  ];
}

function changesView({ Keys, Count, Purpose }) {
  return h("div",
    h("h2", Purpose ? ["“", untrusted(Purpose), "”"] : "Changes"),
    Keys
      ? diffList(Keys.map(parseDiff), ["Before", "After"], Count)
      : h("p.empty", `Values are no longer retained for this rollout's ${pluralize(Count, "key")}.`));
}

function rolloutDetails(rollout) {
  const { State, Index, Started, Ended, Author, Actor, StartedBy, Drill } = rollout;
  const name = StartedBy?.AuthMethod ? verifiedName(StartedBy) : Author && claimedName(Author);
  const token = (accessor) => accessor
    && [h("br"), h("small", { title: accessor }, `token with accessor ID ${accessor.slice(0, 8)}…`)];
  const written = [changeLink(Index), State === "withdrawn" && ", then reverted"];
  return detailList({
    Started: [
      changeTime({ Time: Started }, "medium"), name && [" by ", name], token(Actor),
    ],
    ...(Ended && { Ended: [changeTime({ Time: Ended }, "medium"), token(rollout.Cause?.Actor)] }),
    ...(rollout.Repair && { Type: "Repair" }),
    "Bake time": formatSeconds(parseDurationMs(rollout.Bake) / 1000),
    ...(!Drill && { "Confirmation period": formatSeconds(parseDurationMs(rollout.Confirm) / 1000) }),
    ...(rollout.ErrorRates && { "Error rates": rollout.ErrorRates.Summary }),
    Keys: wasWritten(rollout) ? ["written in ", written] : `${Ended || Drill ? "never" : "not yet"} written`,
  });
}
