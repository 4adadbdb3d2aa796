// Creates a token for one prefix, with its policy, so that the user writes no rules.

import { applicationHref } from "../application/record.js";
import { pathOf } from "../keys/paths.js";
import { get, send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { go } from "../lib/router.js";
import { command } from "../parts/command.js";
import { actions, field, form, input, linkButton, select, submitButton } from "../parts/form.js";
import { pageHead } from "../parts/layout.js";
import { notice } from "../parts/notice.js";
import { LIFETIMES } from "./tokens.js";

const TITLE = "New token for a team";
const NAME_CHARACTERS_MAX = 100;

export function teamTokenPage({ may, acl }) {
  if (!may.acl_write) {
    return pageHead(TITLE, ["To create one, your token needs the rule ", h("code", 'acl = "write"'), "."],
      linkButton("Back to Access", "access"));
  }
  const description = input({ required: true, autofocus: true });
  const prefix = input({ required: true, placeholder: "shop/" });
  const lifetime = select(LIFETIMES);
  const choice = (value, label, hint) =>
    h("label.choice",
      h("input", { type: "radio", name: "rights", value, checked: value === "read" }),
      h("span", label, " ", h("small", hint)));
  const rights = h("fieldset", h("legend", "Rights"),
    choice("read", "Read only", "For applications. They also take part in rollouts."),
    choice("write", "Read and change", "For people and pipelines. They also roll out and revert."));

  async function create() {
    // Without the slash, "shop" would also cover "shopping/".
    const folder = prefix.value.trim().replace(/\/?$/, "/");
    if (/^\/|\/\/|\*/.test(folder)) {
      return notice("bad", `“${prefix.value}” is not the name of a folder`,
        "Write it like shop/ or shop/prod/, without an empty part or a star.");
    }
    const { ID, Name } = await policyFor(folder, rights.querySelector(":checked").value);
    const json =
      { Description: description.value, Policies: [{ ID }], ExpirationTTL: lifetime.value || undefined };
    const { SecretID } = await send("PUT", "acl/token", { json });
    const next = h("a", { href: applicationHref(pathOf(folder)) }, `Set up ${folder}`);
    return go("access", notice("good", `Created the token ${description.value}`,
      `It has the policy ${Name}. Copy its secret now. This page does not show it again.`,
      [command(SecretID), h("p", next, " with values, a schema and a protection.")]));
  }
  return [
    pageHead(TITLE, acl.default_policy === "allow"
      && "This cluster allows everything that no rule forbids, so the token can also change other keys."),
    form(create,
      field("Description", description, "Name the team or the program that uses the token."),
      field("Prefix", prefix, "The folder of its keys. It need not exist yet."),
      rights,
      field("Expires", lifetime),
      actions(submitButton("Create the token"), linkButton("Cancel", "access"))),
  ];
}

/** Find or create the policy with exactly this rule. One with other rules is never touched. */
async function policyFor(folder, level) {
  const Rules = `key_prefix ${JSON.stringify(folder)} {\n  policy = "${level}"\n}\n`;
  const stem = folder.replace(/\W+/g, "-").slice(0, NAME_CHARACTERS_MAX).toLowerCase() + level;
  const policies = await get("acl/policies");
  for (let attempt = 1; ; attempt += 1) {
    const Name = attempt > 1 ? `${stem}-${attempt}` : stem;
    const namesake = policies.find((policy) => policy.Name.toLowerCase() === Name);
    if (!namesake) {
      return send("PUT", "acl/policy", { json: { Name, Rules, Description: `May ${level} ${folder}` } });
    }
    if ((await get(`acl/policy/${namesake.ID}`)).Rules === Rules) return namesake;
  }
}
