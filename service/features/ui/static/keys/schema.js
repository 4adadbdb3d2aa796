// Schema validation for a single key. The server validates the value and provides the messages.

import { untrusted } from "../history/parts.js";
import { send } from "../lib/api.js";
import { toBase64 } from "../lib/bytes.js";
import { h, patch } from "../lib/dom.js";
import { formatNumber } from "../lib/format.js";
import { notice, statusIcon } from "../parts/notice.js";
import { decodeKey, displayName, encodeExactKey, folderHref } from "./paths.js";

const DEBOUNCE_MS = 250;
const VIOLATIONS_MAX = 10;

/** Call /v1/schemas/check. Return null if no schema applies or the request fails. */
async function validate(path, value = new Uint8Array()) {
  const json = { Key: decodeKey(path), Value: toBase64(value) };
  if (!json.Key) return null;
  const verdict = await send("POST", "schemas/check?consistency=available", { json, changes: false })
    .catch(() => null);
  return verdict?.Prefix ? verdict : null;
}

/** Look up the schema for a path and validate `value`, which is only sent if there is a schema. */
export async function checkSchema(path, value) {
  const binding = await validate(path);
  return binding && value ? validate(path, value) : binding;
}

/** Describe the schema's mode: "The schema for shop/prod/ rejects invalid values." */
export function schemaSummary({ Prefix, Mode }) {
  const path = encodeExactKey(Prefix);
  const effect = Mode === "warn" ? "warns about" : "rejects";
  return ["The schema for ", h("a", { href: folderHref(path) }, displayName(path)),
    ` ${effect} invalid values.`];
}

export function violationLines(violations, tone) {
  const line = ({ Key, Rule }) =>
    h("p.with-icon.violation", statusIcon(tone), untrusted(`${displayName(encodeExactKey(Key))} ${Rule}`));
  const hiddenCount = violations.length - VIOLATIONS_MAX;
  return [
    violations.slice(0, VIOLATIONS_MAX).map(line),
    hiddenCount > 0 && h("p.hint", `And ${formatNumber(hiddenCount)} more.`),
  ];
}

/** Render a warning for violations that don't block the change. */
export const schemaWarning = (violations) =>
  violations?.length > 0 && notice("warning", "This change violates the schema",
    "You can still save it, but your application may reject it.",
    violationLines(violations, "warning"));

export const schemaError = (violations) =>
  notice("bad", "Schema validation failed", "Nothing was saved.", violationLines(violations, "bad"));

/** Render a key's constraints, description, and any violations. */
export function ruleView(verdict) {
  const { Prefix, Mode, Rule, Description, Violations } = verdict;
  return h("div.schema-rule",
    h("div", { role: "status" }, violationLines(Violations, Mode === "warn" ? "warning" : "bad")),
    Boolean(Description) && h("p", untrusted(Description)),
    Boolean(Prefix) && h("p.hint",
      Boolean(Rule) && [h("strong", "The value ", untrusted(Rule), "."), " "],
      schemaSummary(verdict)));
}

/** As-you-type schema validation. Request errors are ignored, since saving validates again. */
export class SchemaValidator {
  element = h("div", { id: "rule" });
  /** The latest validation result, or null. */
  verdict = null;
  #area;
  #read;
  #timer;
  #latestRequest = 0;

  /** `area` is the text field. `read()` returns the key's path and the value's bytes. */
  constructor(area, read) {
    [this.#area, this.#read] = [area, read];
    area.setAttribute("aria-describedby", this.element.id);
  }

  checkSoon() {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.check(), DEBOUNCE_MS);
  }

  /** Validate the value and show the result. Return false only if a save would be rejected. */
  async check() {
    clearTimeout(this.#timer);
    const requestId = ++this.#latestRequest;
    const verdict = await validate(...this.#read());
    if (requestId === this.#latestRequest) this.#show(verdict);
    return !isRejected(verdict);
  }

  /** Show the violations from a rejected save. */
  showViolations(Violations) {
    this.#latestRequest += 1;
    this.#show({ Mode: "enforce", Violations });
  }

  #show(verdict) {
    this.verdict = verdict;
    this.#area.ariaInvalid = isRejected(verdict) ? "true" : null;
    patch(this.element, verdict && ruleView(verdict));
  }
}

const isRejected = (verdict) => verdict?.Mode === "enforce" && verdict.Violations.length > 0;
