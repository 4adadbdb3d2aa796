// Text that the user can copy, such as a command.

import { h } from "../lib/dom.js";
import { button } from "./form.js";

export const command = (text) =>
  h("div.command", h("code", unbroken(text)), button("Copy", copy, "plain"));

/** Let lines break at spaces and slashes. A browser would also break at an option's hyphens. */
const unbroken = (text) =>
  text.split(/([^\s/]+\/*)/).map((part, place) => (place % 2 ? h("span", part) : part));

/** Quote a word for a POSIX shell, if it needs quotes. */
export const shellWord = (word) =>
  /^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;

async function copy({ currentTarget: control }) {
  const code = control.previousSibling;
  let copied = true;
  try {
    await navigator.clipboard.writeText(code.textContent);
  } catch {
    // Browsers offer the Clipboard API only with HTTPS and on localhost.
    getSelection().selectAllChildren(code);
    copied = document.execCommand("copy");
  }
  control.textContent = copied ? "Copied" : "Press Ctrl+C";
}
