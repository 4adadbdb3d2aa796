// The keys that a schema marks as secret. The node lists them, so that all pages agree.

import { canonical, pathOf } from "../keys/paths.js";

let patterns = [];

/** Take the patterns from a response of /v1/ui/context. */
export function learnSecrets({ secret_keys: found = [] }) {
  patterns = found.map((pattern) => pattern.map((name) => name && pathOf(name)));
}

/** A key above a secret counts, too, because its value can be a document with the secret. */
export function isDeclaredSecret(path) {
  const names = canonical(path).replace(/\/$/, "").split("/");
  const matches = (name, place) => name === null || place >= names.length || name === names[place];
  return patterns.some((pattern) => pattern.every(matches));
}
