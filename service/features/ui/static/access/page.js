// Access control: the user's token, what a token may do with a key, and all tokens and policies.

import { get } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { token } from "../lib/token.js";
import { listed } from "../lib/words.js";
import { command } from "../parts/command.js";
import { button, linkButton } from "../parts/form.js";
import { pageHead, section } from "../parts/layout.js";
import { accessCheck } from "./check.js";
import { loginList, revokeLoginsPage } from "./logins.js";
import { policyList, policyPage } from "./policies.js";
import { signOut } from "./sign-in.js";
import { teamTokenPage } from "./team.js";
import { tokenList, tokenPage } from "./tokens.js";

export async function accessPage({ rest, query, context }) {
  if (!context.acl.enabled) return switchedOff();
  if (rest === "team") return teamTokenPage(context);
  if (rest === "revoke") return revokeLoginsPage(query.get("issuer"), query.get("subject"));
  const { acl_read: mayRead, acl_write: mayWrite } = context.may;
  const [, kind, id] = rest.match(/^(tokens|policies)\/([\w-]+)$/) ?? [];
  if (kind) return (kind === "tokens" ? tokenPage : policyPage)(id, query.get("do"), mayWrite);

  const [tokens, policies, logins] = mayRead
    ? await Promise.all([get("acl/tokens"), get("acl/policies"), get("acl/logins")])
    : [[], [], []];
  tokens.sort((token, other) => token.Description.localeCompare(other.Description));
  policies.sort((policy, other) => policy.Name.localeCompare(other.Name));
  const hidden = h("p.empty",
    "Your token isn't allowed to see them. It needs the rule ", h("code", 'acl = "read"'), ".");
  return [
    identity(context),
    await accessCheck(query, tokens),
    mayRead
      ? [loginList(logins, mayWrite), tokenList(tokens, mayWrite), policyList(policies, mayWrite)]
      : section("Tokens and policies", null, hidden),
  ];
}

const switchedOff = () => [
  pageHead("Access control is off.", "Every client may read and change all keys."),
  h("div.narrow",
    h("p", "To turn it on without locking out running applications, follow this order."),
    h("p", "1. Make sure that no application sends a made-up token, because unknown tokens will be ",
      "refused. Then turn access control on, and leave all keys open:"),
    command("kvorum acl enable --default-policy allow"),
    h("p", "2. Create the management token at once, because any client can claim the first one:"),
    command("kvorum acl bootstrap"),
    h("p", "3. Sign in with it. On this page, create a token for each application and pipeline, ",
      "and restart them with their tokens. Wait for the end of rollouts that began without a token."),
    h("p", "4. Only then refuse clients without a token. Run this with the management token in ",
      h("code", "KVORUM_HTTP_TOKEN"), ":"),
    command("kvorum acl enable --default-policy deny")),
];

function identity({ token: own, acl }) {
  const fallback = acl.default_policy === "allow"
    ? "Where no rule applies, every client may read, change and delete keys, even without a token."
    : "Where no rule applies, requests are refused.";
  if (!token()) return pageHead("You have no token.", fallback, linkButton("Sign in", "sign-in"));
  const title = own.auth_method
    ? `You are signed in as ${own.description}.`
    : `You use the token “${own.description || own.accessor}”.`;
  return pageHead(title,
    `${own.auth_method ? "Your" : "Its"} policies: ${listed(own.policies) || "none"}. ${fallback}`,
    button("Sign out", signOut));
}
