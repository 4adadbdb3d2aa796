// Keeps the name under which the history records the user's changes.

const ITEM = "kvorum author";

/** The author of changes while the user has given no name. */
export const NO_NAME = "web UI";

let inMemory = "";
let hasLogin = false;

/** Whether a login has verified the user's name. The UI then neither asks for a name nor claims one. */
export const isVerified = () => hasLogin;

export function setVerified(value) {
  hasLogin = value;
}

/** The name as the user has typed it; empty if there is none. */
export function authorName() {
  try {
    return localStorage.getItem(ITEM) ?? inMemory;
  } catch {
    return inMemory;
  }
}

export function setAuthorName(name) {
  try {
    localStorage.setItem(ITEM, name);
  } catch {
    inMemory = name; // The browser blocks storage, so the name lasts until the next reload.
  }
}
