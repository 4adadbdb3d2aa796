// Answers the question "what may this token do with this key?", and names the deciding rule.

import { pathOf } from "../keys/paths.js";
import { accessTo } from "../keys/store.js";
import { withQuery } from "../lib/address.js";
import { h } from "../lib/dom.js";
import { go } from "../lib/router.js";
import { field, form, input, select, submitButton } from "../parts/form.js";
import { quiet, section, table } from "../parts/layout.js";
import { failure, notice } from "../parts/notice.js";
import { tokenName } from "./tokens.js";

/** The question is in the address. It names a token by its accessor, which is no secret. */
export async function accessCheck(query, tokens) {
  const [key, accessor] = [query.get("key"), query.get("accessor")];
  const others = tokens.map((token) => [token.AccessorID, tokenName(token)]);
  const chosen = select([["", "Your token"], ...others], accessor);
  const typed = input({ required: true, value: key, placeholder: "The full name of a key" });
  const ask = () => go(withQuery("access", { key: typed.value, accessor: chosen.value }));
  const answer = key && await accessTo(pathOf(key), accessor).then(verdict, failure);
  return section("What may a token do with a key?", null,
    form(ask, h("div.inline", field("Token", chosen), field("Key", typed), submitButton("Check"))),
    answer && h("div.verdict", { autofocus: true }, answer));
}

function verdict({ key, read, write, explanation, rules }) {
  const row = ({ policy, rule, level, decides }) =>
    [h("code", rule), policy, level, decides ? h("strong", "decides") : quiet("is overruled")];
  const why = explanation.replace(/^The token may [^.]*\. /, ""); // The title says this.
  return [
    write && notice("good", `It may read and change ${key}`, why),
    !write && read && notice("warning", `It may read ${key}, but not change it`, why),
    !write && !read && notice("bad", `It may neither read nor change ${key}`, why),
    rules.length > 0 && table("rules", ["Rule", "Policy", "Level", "Effect"], rules.map(row)),
  ];
}
