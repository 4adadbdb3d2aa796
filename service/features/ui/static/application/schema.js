// View and editor for an application's JSON Schema.

import { displayName, encodeExactKey } from "../keys/paths.js";
import { schemaSummary, violationLines } from "../keys/schema.js";
import { nullIf, open, send } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { warnIfUnsaved } from "../lib/router.js";
import { codeBlock } from "../parts/command.js";
import { VERBATIM, actions, field, linkButton, select } from "../parts/form.js";
import { pageHeader, section } from "../parts/layout.js";
import { notice } from "../parts/notice.js";
import { readProtections } from "../rollouts/proposal.js";
import { diffView } from "../values/diff-view.js";
import { indentJson } from "../values/formats.js";
import { applicationHref } from "./api.js";
import { deniedPage, missingPermissions, ruleForms } from "./rule-form.js";

const MODES = [["enforce", "Reject the write"], ["warn", "Allow with a warning"]];
const EXAMPLE = `{
  "type": "object",
  "properties": {
    "pool_size": {"type": "integer", "minimum": 1},
    "log_level": {"enum": ["debug", "info", "warning"]},
    "pin": {"type": "string", "writeOnly": true}
  }
}`;

export function schemaView(application, protections) {
  const { path, schema } = application;
  const denial = missingPermissions(application, protections.length > 0);
  const href = applicationHref(schema ? encodeExactKey(schema.Prefix) : path, { do: "schema" });
  return section("Schema", null,
    h("p", schema ? schemaSummary(schema) : "No schema. Add one to validate values on write."),
    schema && h("details",
      h("summary", "Show schema"), codeBlock(JSON.stringify(schema.Schema, null, 2))),
    denial
      ? h("p", denial)
      : actions(linkButton(schema ? "Edit schema…" : "Add schema…", href)));
}

export async function schemaPage(application) {
  const { path } = application;
  const title = `Schema for ${displayName(path)}`;
  const denial = missingPermissions(application, (await readProtections(path)).length > 0);
  if (denial) return deniedPage(title, path, denial);
  const read = () => readAsText(path).catch(nullIf(404));
  const stored = await read();
  const area = h("textarea", { ...VERBATIM, "aria-label": "JSON Schema", rows: 10, autofocus: true },
    stored?.text ?? EXAMPLE);
  const mode = select(MODES, stored?.mode);
  import("../values/editor.js").then(({ decorate }) => decorate(area, () => "json"), console.warn);
  warnIfUnsaved(() => area.value !== area.defaultValue);

  async function write(headers) {
    const { Violations } =
      await send("PUT", `schema/${path}?mode=${mode.value}`, { body: area.value, headers });
    return Violations.length > 0 && notice("warning", "Saved, but some values violate the schema",
      "Existing values weren't changed.", violationLines(Violations, "warning"));
  }
  return [
    pageHeader(title, !stored && "Replace the example properties with your own keys."),
    ruleForms({ kind: "schema", path, stored, read, write },
      field("JSON Schema", h("div.editor", area),
        ["Each key is a property, and each folder an object. ", h("code", '"writeOnly": true'),
          " marks a value as secret, which hides it in the UI until you delete the schema."]),
      field("When validation fails", mode),
      stored && liveDiff(stored, area, mode)),
  ];
}

/** Render a live diff of the edits. Both sides are reformatted to ignore whitespace changes. */
function liveDiff(stored, area, mode) {
  const element = h("div");
  const label = (name) => `“${MODES.find(([value]) => value === name)[1]}”`;
  function draw() {
    const text = indentJson(area.value);
    fill(element,
      text !== stored.text && diffView("Current", `${stored.text}\n`, "After saving", `${text}\n`),
      mode.value !== stored.mode
        && h("p", `The mode changes from ${label(stored.mode)} to ${label(mode.value)}.`));
  }
  for (const control of [area, mode]) control.addEventListener("input", draw);
  return element;
}

/** Extract the schema from the response as text, since parsing would round large numbers. */
async function readAsText(path) {
  const response = indentJson(await (await open("GET", `schema/${path}`)).text());
  // Top-level fields are indented by two spaces, so match up to the next one or the final brace.
  const [, nested] = response.match(/\n {2}"Schema": (.*?)(,\n {2}"|\n\})/s);
  return { text: nested.replaceAll("\n  ", "\n"), mode: JSON.parse(response).Mode };
}
