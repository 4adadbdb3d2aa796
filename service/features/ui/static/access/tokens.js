// Lists, creates, changes and deletes tokens.

import { get } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { go } from "../lib/router.js";
import { moment } from "../lib/words.js";
import { command } from "../parts/command.js";
import { actions, field, form, input, linkButton, select, submitButton } from "../parts/form.js";
import { pageHead, quiet, section, separated, table } from "../parts/layout.js";
import { notice } from "../parts/notice.js";
import { deleteRecordPage, isBuiltIn, saveRecord } from "./records.js";

const COLUMNS = ["Token", "Policies", "Accessor", "Expires", "Actions"];
export const LIFETIMES = [["", "Never"], ["1h", "In an hour"], ["8h", "In 8 hours"], ["24h", "In a day"],
  ["720h", "In 30 days"], ["8760h", "In a year"]];

export const tokenName = ({ Description, AccessorID }) => Description || AccessorID.slice(0, 8);

export const tokenList = (tokens, mayWrite) =>
  section("Tokens",
    mayWrite && actions(
      linkButton("New token for a team", "access/team"), linkButton("New token", "access/tokens/new")),
    table("tokens", COLUMNS, tokens.map((token) => row(token, mayWrite))));

function row(token, mayWrite) {
  const { AccessorID, AuthMethod, ExpirationTime, Policies = [], Roles = [] } = token;
  const grants = [
    ...Policies.map(({ ID, Name }) => h("a", { href: `access/policies/${ID}` }, Name)),
    ...Roles.map(({ Name }) => `role ${Name}`),
  ];
  return [
    h("a", { href: `access/tokens/${AccessorID}` }, tokenName(token)),
    grants.length > 0 ? separated(grants) : quiet("none"),
    h("code.quiet", AccessorID),
    ExpirationTime ? moment(Date.parse(ExpirationTime)) : quiet(AuthMethod ? "with its logins" : "never"),
    mayWrite && !isBuiltIn(AccessorID)
      && actions(h("a.bad", { href: `access/tokens/${AccessorID}?do=delete` }, "Revoke…")),
  ];
}

export async function tokenPage(id, action, mayWrite) {
  const isNew = id === "new";
  const path = isNew ? "acl/token" : `acl/token/${id}`;
  /** @type {[any, any[]]} */
  const [token, policies] = await Promise.all([isNew ? {} : get(path), get("acl/policies")]);
  if (action === "delete" && !isNew) {
    return deleteRecordPage(path, "token", tokenName(token),
      token.AuthMethod
        ? "This only revokes the logins with this name and these roles, and the person can sign in again."
          + " To revoke all their logins, use the “Signed in” list on the Access page."
        : "This revokes the token. Programs that use it lose access.");
  }
  if (token.AuthMethod) {
    return pageHead(tokenName(token),
      `The binding rules of the auth method ${token.AuthMethod} give this identity its roles.`,
      mayWrite && linkButton("Revoke…", `access/tokens/${id}?do=delete`, "bad"));
  }
  const description = input({ value: token.Description, readonly: !mayWrite });
  const lifetime = select(LIFETIMES);
  const has = new Set(token.Policies?.map(({ ID }) => ID));
  const choice = ({ ID, Name, Description }) =>
    h("label.choice",
      h("input", { type: "checkbox", value: ID, checked: has.has(ID) }),
      h("span", Name, " ", h("small", Description)));
  const choices = h("fieldset", { disabled: !mayWrite },
    h("legend", "Policies"),
    policies.map(choice));

  async function save() {
    const Policies = [...choices.querySelectorAll(":checked")].map(({ value }) => ({ ID: value }));
    const { body: saved } = await saveRecord(path, token,
      { Description: description.value, Policies, ExpirationTTL: lifetime.value || undefined });
    return go("access", notice("good", `Saved the token ${tokenName(saved)}`,
      isNew && "Copy its secret now. This page does not show it again.",
      isNew && command(saved.SecretID)));
  }
  const mayDelete = mayWrite && !isNew && !isBuiltIn(id);
  return [
    pageHead(isNew ? "New token" : `Token “${tokenName(token)}”`,
      !isNew && ["Its accessor, a public id, is ", h("code", id), "."],
      mayDelete && linkButton("Delete", `access/tokens/${id}?do=delete`, "bad")),
    form(save,
      field("Description", description, "Name the person or the program that uses the token."),
      isNew && field("Expires", lifetime),
      choices,
      mayWrite && actions(submitButton("Save the token"), linkButton("Cancel", "access"))),
  ];
}
