// Form that creates a token and policy for one prefix, without writing rules by hand.

import { applicationHref } from "../application/api.js";
import { encodeKey } from "../keys/paths.js";
import { get, send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { navigate } from "../lib/router.js";
import { command } from "../parts/command.js";
import { actions, field, form, input, linkButton, select, submitButton } from "../parts/form.js";
import { pageHeader } from "../parts/layout.js";
import { notice } from "../parts/notice.js";
import { LIFETIMES } from "./tokens.js";

const TITLE = "New team token";
const NAME_CHARACTERS_MAX = 100;

export function teamTokenPage({ may, acl }) {
  if (!may.acl_write) {
    return pageHeader(TITLE, ["Creating tokens requires ", h("code", 'acl = "write"'), "."],
      linkButton("Back to Access", "access"));
  }
  const description = input({ required: true, autofocus: true });
  const prefix = input({ required: true, placeholder: "shop/" });
  const lifetime = select(LIFETIMES);
  const choice = (value, label, hint) =>
    h("label.choice",
      h("input", { type: "radio", name: "permissions", value, checked: value === "run" }),
      h("span", label, " ", h("small", hint)));
  const permissions = h("fieldset", h("legend", "Permissions"),
    choice("run", "Application", "Reads keys and reports its health, which decides rollouts."),
    choice("read", "Read only", "For people. Can't affect rollouts."),
    choice("write", "Read and write", "For people and pipelines. Includes rollouts and reverts."));

  async function create() {
    // Without the slash, "shop" would also cover "shopping/".
    const folder = prefix.value.trim().replace(/\/?$/, "/");
    if (/^\/|\/\/|\*/.test(folder)) {
      return notice("bad", `“${prefix.value}” isn't a valid prefix`,
        "Use a prefix like shop/ or shop/prod/, with no leading slash, double slashes, or wildcards.");
    }
    const { ID, Name } = await ensurePolicy(folder, permissions.querySelector(":checked").value);
    const json =
      { Description: description.value, Policies: [{ ID }], ExpirationTTL: lifetime.value || undefined };
    const { SecretID } = await send("PUT", "acl/token", { json });
    const next = h("a", { href: applicationHref(encodeKey(folder)) }, `Set up ${folder}`);
    return navigate("access", notice("good", `Created token ${description.value}`,
      `Attached policy ${Name}. Copy the token's secret now. You won't be able to see it again.`,
      [command(SecretID), h("p", next, " with values, a schema, and a protection rule.")]));
  }
  return [
    pageHeader(TITLE, acl.default_policy === "allow"
      && "This cluster allows access by default, so the token can also write keys outside its prefix."),
    form(create,
      field("Description", description, "The team or application that will use this token."),
      field("Prefix", prefix, "The key prefix to grant access to. It doesn't have to exist yet."),
      permissions,
      field("Expires", lifetime),
      actions(submitButton("Create token"), linkButton("Cancel", "access"))),
  ];
}

/** Find or create a policy with exactly these rules. Existing policies are never modified. */
async function ensurePolicy(folder, level) {
  const rule = (kind, name, policy) =>
    `${kind}_prefix ${JSON.stringify(name)} {\n  policy = "${policy}"\n}\n`;
  // Without the deny rule, a person who runs the application would keep rollouts from starting.
  const Rules = level === "run"
    ? rule("key", folder, "read") + rule("service", folder, "write")
    : rule("key", folder, level) + rule("service", "", "deny");
  const stem = folder.replace(/\W+/g, "-").slice(0, NAME_CHARACTERS_MAX).toLowerCase() + level;
  const policies = await get("acl/policies");
  for (let attempt = 1; ; attempt += 1) {
    const Name = attempt > 1 ? `${stem}-${attempt}` : stem;
    const existing = policies.find((policy) => policy.Name.toLowerCase() === Name);
    if (!existing) {
      return send("PUT", "acl/policy", { json: { Name, Rules, Description: `May ${level} ${folder}` } });
    }
    if ((await get(`acl/policy/${existing.ID}`)).Rules === Rules) return existing;
  }
}
