// Drafts hold unsaved edits to an application's values. Each is scoped to one tab and token.

import { isSameContent } from "../history/api.js";
import { contentText, isSecret } from "../history/parts.js";
import { toBytes } from "../lib/bytes.js";
import { ROOT } from "../lib/url.js";

const STORAGE_PREFIX = `kvorum draft ${ROOT.pathname} `;
const drafts = new Map();

// Closing the tab discards its drafts. That's indistinguishable from a reload, so warn on both.
addEventListener("beforeunload", (event) => {
  for (const draft of drafts.values()) {
    draft.store();
    if (draft.edits.size > 0) event.preventDefault();
  }
  try {
    // After a reload, a draft exists only in sessionStorage until its application is opened.
    if (Object.keys(sessionStorage).some((storageKey) => storageKey.startsWith(STORAGE_PREFIX))) {
      event.preventDefault();
    }
  } catch (error) {
    console.warn(error); // The storage is blocked.
  }
});

/** Get or create the draft for the prefix `path`. `owner` is the current token's accessor ID. */
export function getDraft(path, owner = "") {
  const storageKey = `${STORAGE_PREFIX}${owner} ${path}`;
  if (!drafts.has(storageKey)) drafts.set(storageKey, new Draft(storageKey));
  return drafts.get(storageKey);
}

/** Return whether an edit is safe to store. Secrets aren't, and binary values could contain one. */
const canPersist = (edit) =>
  !isSecret(edit)
  && [edit.before, edit.after].every((content) => !content || contentText(content) !== null);

const pack = (content) => content && [contentText(content), content.flags, content.isSecretItem];
const unpack = (packed) => packed && { value: toBytes(packed[0]), flags: packed[1], isSecretItem: packed[2] };

class Draft {
  /** Diffs keyed by path. `before` is the value the user saw, used to detect conflicts. */
  edits = new Map();
  /** Paths of edits that were lost in a page reload. */
  dropped = new Set();
  /** Default for the review page's Reason field. */
  reason = "";
  #storageKey;

  constructor(storageKey) {
    this.#storageKey = storageKey;
    this.#load();
    // Don't persist on every keystroke, since a half-typed secret may not look like one yet.
    document.addEventListener("visibilitychange", () => this.store());
  }

  get diffs() {
    return [...this.edits.values()].sort((edit, other) => edit.path.localeCompare(other.path));
  }

  /** Add or replace an edit, or remove it if it no longer changes anything. */
  set(edit) {
    this.dropped.delete(edit.path);
    if (isSameContent(edit.before, edit.after)) this.edits.delete(edit.path);
    else this.edits.set(edit.path, edit);
  }

  clear() {
    this.edits.clear();
    this.dropped.clear();
    this.reason = "";
    this.store();
  }

  #load() {
    try {
      for (const [path, before, after] of JSON.parse(sessionStorage.getItem(this.#storageKey)) ?? []) {
        if (before === undefined) this.dropped.add(path);
        else this.set({ path, before: unpack(before), after: unpack(after) });
      }
    } catch (error) {
      console.warn(error);
    }
  }

  /** Save the edits to sessionStorage. For secrets, only the path is saved. */
  store() {
    const rows = this.diffs
      .map((edit) => (canPersist(edit) ? [edit.path, pack(edit.before), pack(edit.after)] : [edit.path]));
    try {
      sessionStorage.removeItem(this.#storageKey);
      if (rows.length > 0) sessionStorage.setItem(this.#storageKey, JSON.stringify(rows));
    } catch (error) {
      console.warn(error); // The storage is full or blocked.
    }
  }
}
