// Keeps the ACL token for this tab only. The token never enters a URL or a cookie.

import { ROOT } from "./address.js";

// A reverse proxy can serve several clusters at one origin, each below a path of its own.
const NAME = `kvorum token for ${ROOT.pathname}`;

let secret = storage()?.getItem(NAME) ?? "";

/** The secret of the token; empty if the user has not signed in. */
export const token = () => secret;

/** Use another token from now on, and send the event "tokenchange". Empty: sign out. */
export function setToken(value) {
  secret = value;
  if (value) storage()?.setItem(NAME, value);
  else storage()?.removeItem(NAME);
  dispatchEvent(new Event("tokenchange"));
}

function storage() {
  try {
    return sessionStorage;
  } catch {
    return null; // The browser blocks storage, so the token lasts until the next reload.
  }
}
