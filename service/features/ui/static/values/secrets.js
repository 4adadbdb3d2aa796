// Hides values that look secret until the user asks for them. This protects against a glance at
// the screen. Only access control keeps a value from the user.
// The command line has the same patterns in cli/history/secrets.py, and a test compares them.

import { focus, h } from "../lib/dom.js";
import { button } from "../parts/form.js";
import { quiet } from "../parts/layout.js";

// Short words count only as whole words, so that "passenger" and "monkey" stay visible.
const SECRET_NAME = new RegExp([
  "passw(or)?d|passphrase|secret|credential|(api|private|access)key",
  "(?<![a-z])(pass|pwd?|tokens?|private|dsn|pem)(?![a-z])",
  "[-_.]key(?![a-z])",
].join("|"));
const FIELD_NAME = /(?<![\w.-])[\w.-]+(?=["']?[ \t]*[:=])/g;
const SECRET_TEXT = /:\/\/[^\s/:@]*:[^\s/@]+@|PRIVATE KEY-----/;

const isSecretName = (name) =>
  SECRET_NAME.test(name.replace(/([a-z])([A-Z])/g, "$1_$2").toLowerCase());

/** Whether a key's name, or the name of a field in its text, suggests a secret. */
export const looksSecret = (name, text) =>
  [name, ...(text?.match(FIELD_NAME) ?? [])].some(isSecretName) || SECRET_TEXT.test(text ?? "");

/** A button that replaces itself with `content`. Until then, `content` is not in the page. */
export function concealed(label, content) {
  function reveal({ currentTarget }) {
    currentTarget.parentElement.replaceWith(content);
    focus(content);
  }
  return h("span.concealed", quiet("hidden "), button(label, reveal, "plain"));
}
