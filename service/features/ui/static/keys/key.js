// The key page: the value, with metadata in a sidebar.

import { holdsSecret } from "../history/parts.js";
import { byline, restoreHref } from "../history/revisions.js";
import { get } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { formatSize } from "../lib/format.js";
import { withQuery } from "../lib/url.js";
import { copyButton } from "../parts/command.js";
import { actions, button, linkButton } from "../parts/form.js";
import { detailList } from "../parts/layout.js";
import { rolloutNotice } from "../rollouts/parts.js";
import { codeView, hexView } from "../values/code-view.js";
import { trimNewline } from "../values/diff.js";
import { FORMATS, decodeText, guessFormat, indentJson } from "../values/formats.js";
import { concealed } from "../values/secrets.js";
import { countdown, keyCount, pathHeader, staleNotice } from "./parts.js";
import { baseName, displayName, folderHref, keyHref } from "./paths.js";
import { ruleView } from "./schema.js";
import { snippets } from "./snippets.js";

/** Return a value's `text` and `format`, which are both null for binary data. */
function decodeEntry({ path, value }) {
  const text = decodeText(value);
  return { text, format: text === null ? null : guessFormat(path, text) };
}

/** Return the latest revisions, or an empty array if the user has paged past them. */
const latestRevisions = (history) => (history && !history.start ? history.revisions : []);

export function keyPage({ entry, access, history, instances, rollouts, schema }, context) {
  const [newest] = latestRevisions(history);
  const { path, value, session } = entry;
  const { text, format } = decodeEntry(entry);
  const accessLink = h("a", { href: withQuery("access", { key: displayName(path) }) }, "Why?");
  return [
    pathHeader(path, !access.write && ["You have read-only access to this key. ", accessLink],
      access.write && format && linkButton("Edit", keyHref(path, { do: "edit" }), "primary"),
      access.write && linkButton("Delete", keyHref(path, { do: "delete" }), "bad")),
    entry.stale && staleNotice(),
    rollouts.map(rolloutNotice),
    h("div.with-aside",
      h("div", valueView(entry), schema && ruleView(schema)),
      h("div.key-aside",
        instances,
        detailList({
          Format: [FORMATS[format] ?? "Binary", text?.includes("\r\n") && ", CRLF line endings"],
          Size: formatSize(value.length),
          ...(entry.deadline && { Expires: countdown(entry.deadline) }),
          Changed: newest?.Time
            ? ["by ", byline(newest)]
            : `in change ${entry.version}`,
          Created: `in change ${entry.created}`,
          Flags: entry.flags,
          Lock: session ? lockHolder(session) : "none",
        }),
        snippets(path, context, !format))),
  ];
}

export function missingKeyPage({ entry: { path }, access, history, folder }) {
  const [deletion, last] = latestRevisions(history);
  const canRestore = typeof last?.Value === "string";
  const link = h("a", { href: folderHref(`${path}/`) }, `a folder with ${keyCount(folder)}`);
  return pathHeader(path,
    [
      deletion?.Type === "delete"
        ? ["This key was deleted by ", byline(deletion), "."]
        : "This key does not exist.",
      folder.count > 0 && [" However, there's ", link, " at this path."],
    ],
    access.write && canRestore
      && linkButton("Restore…", restoreHref(path, last.Index), "primary"),
    access.write
      && linkButton("Create key", keyHref(path, { do: "edit" }), !canRestore && "primary"));
}

/** Render the lock holder. The session name loads in the background if the token can read it. */
function lockHolder(id) {
  const holder = h("span", "a session");
  get(`session/info/${id}?consistency=available`)
    .then((sessions) => sessions?.[0]?.Name && fill(holder, sessions[0].Name), console.warn);
  return ["held by ", holder, " · ", h("a", { href: `locks/${id}` }, "Release…")];
}

/** Render a value with Copy and Download buttons. */
export function valueView(entry) {
  const { text, format } = decodeEntry(entry);
  if (text === "") return h("p.empty", "The value is empty.");
  const asStored = () => (format ? codeView(trimNewline(text), format) : hexView(entry.value));
  const view = h("div.value", asStored());
  const indent = h("input", { type: "checkbox" });
  indent.onchange = () =>
    fill(view, indent.checked ? codeView(indentJson(text), format) : asStored());
  const canIndent = format === "json" && indentJson(text) !== text.trimEnd();
  return h("div",
    holdsSecret(entry.path, text, entry.isSecretItem) ? concealed("Show value", view) : view,
    actions(
      format && copyButton("Copy value", text),
      button("Download", () => download(entry), "plain"),
      !format
        && h("small", "Binary values can't be edited here. Use ", h("code", "kvorum kv put"), "."),
      canIndent && h("label.choice", indent, "Pretty-print")));
}

function download({ path, value }) {
  const href = URL.createObjectURL(new Blob([value], { type: "application/octet-stream" }));
  h("a", { href, download: baseName(path) }).click();
  URL.revokeObjectURL(href);
}
