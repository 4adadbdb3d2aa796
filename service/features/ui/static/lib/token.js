// Keeps the ACL token in the open tabs. It never enters a URL, a cookie or localStorage.

import { ROOT } from "./address.js";

// A reverse proxy can serve several clusters at one origin, each below a path of its own.
const NAME = `kvorum token for ${ROOT.pathname}`;

const tabs = new BroadcastChannel(NAME);
let secret = storage()?.getItem(NAME) ?? "";

/** The secret of the token; empty if the user has not signed in. */
export const token = () => secret;

/** Use another token from now on, and send the event "tokenchange". Empty: sign out. */
export function setToken(value) {
  tabs.postMessage({ from: value ? "" : secret, to: value });
  keep(value);
}

/** Like `setToken`, but also for the tabs that have the same token, which may have expired. */
export function replaceToken(value) {
  if (secret) tabs.postMessage({ from: secret, to: value });
  setToken(value);
}

/**
 * Exchange the token with the other tabs, and call `onChange` when one of them has changed it.
 * A tab without a token takes one. Signing out affects all tabs with the same token.
 */
export function shareToken(onChange) {
  tabs.onmessage = ({ data: { asks, from, to } }) => {
    if (asks && secret) tabs.postMessage({ from: "", to: secret });
    if (from !== secret || to === secret) return;
    keep(to);
    onChange();
  };
  if (!secret) tabs.postMessage({ asks: true });
}

function keep(value) {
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
