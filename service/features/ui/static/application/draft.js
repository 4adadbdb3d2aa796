// The edits of an application that are not released yet. They belong to one tab and one token.

import { isSecret, textIn } from "../history/parts.js";
import { isSame } from "../history/record.js";
import { ROOT } from "../lib/address.js";
import { toBytes } from "../lib/bytes.js";

const ITEMS = `kvorum draft ${ROOT.pathname} `;
const drafts = new Map();

// Closing the tab loses its drafts, and a page can't tell that from a reload.
addEventListener("beforeunload", (event) => {
  for (const draft of drafts.values()) {
    draft.store();
    if (draft.edits.size > 0) event.preventDefault();
  }
  try {
    // After a reload, a draft is only in the storage until its application is opened.
    if (Object.keys(sessionStorage).some((item) => item.startsWith(ITEMS))) event.preventDefault();
  } catch (error) {
    console.warn(error); // The storage is blocked.
  }
});

/** The draft for the keys below `path`. `owner` is the accessor of the user's token. */
export function draftOf(path, owner = "") {
  const item = `${ITEMS}${owner} ${path}`;
  if (!drafts.has(item)) drafts.set(item, new Draft(item));
  return drafts.get(item);
}

/** Nothing shows whether a binary value is secret, so it counts as one. */
const mayStore = (edit) =>
  !isSecret(edit)
  && [edit.before, edit.after].every((content) => !content || textIn(content) !== null);

const pack = (content) => content && [textIn(content), content.flags];
const unpack = (packed) => packed && { value: toBytes(packed[0]), flags: packed[1] };

class Draft {
  /** Differences by path. `before` is what the user saw, so a colleague's change is noticed. */
  edits = new Map();
  /** The paths of the edits that a reload has dropped. */
  dropped = new Set();
  /** The reason that the review proposes. */
  reason = "";
  #item;

  constructor(item) {
    this.#item = item;
    this.#load();
    // A half-typed secret may look harmless, so nothing is stored while the user types.
    document.addEventListener("visibilitychange", () => this.store());
  }

  get differences() {
    return [...this.edits.values()].sort((edit, other) => edit.path.localeCompare(other.path));
  }

  /** Add or replace an edit. An edit that changes nothing leaves the draft. */
  set(edit) {
    this.dropped.delete(edit.path);
    if (isSame(edit.before, edit.after)) this.edits.delete(edit.path);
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
      for (const [path, before, after] of JSON.parse(sessionStorage.getItem(this.#item)) ?? []) {
        if (before === undefined) this.dropped.add(path);
        else this.set({ path, before: unpack(before), after: unpack(after) });
      }
    } catch (error) {
      console.warn(error);
    }
  }

  /** Keep the edits for a reload. Of a secret, only the path is kept. */
  store() {
    const rows = this.differences
      .map((edit) => (mayStore(edit) ? [edit.path, pack(edit.before), pack(edit.after)] : [edit.path]));
    try {
      sessionStorage.removeItem(this.#item);
      if (rows.length > 0) sessionStorage.setItem(this.#item, JSON.stringify(rows));
    } catch (error) {
      console.warn(error); // The storage is full or blocked.
    }
  }
}
