// Looks up whether a list item's value is secret, which depends on the item's name at that time.
//
// The result is stored as `isSecretItem` on the key's content. Without it, the value stays masked.

import { encodeKey, isUrlSafe } from "../keys/paths.js";
import { get } from "../lib/api.js";
import { fromBase64 } from "../lib/bytes.js";
import { decodeText } from "./formats.js";
import { hasSecretName, itemNamePaths } from "./secrets.js";

export const isItemValue = (path) => itemNamePaths(path).length > 0;

/** Judge a key by its siblings in `values`, a map from paths to bytes. Undefined for other keys. */
export const judgeItem = (path, values) => (isItemValue(path)
  ? hasSecretName(itemNamePaths(path).map((name) => values.get(name) && decodeText(values.get(name))))
  : undefined);

/**
 * Like `judgeItem`, but fetch the siblings.
 *
 * @param at An index or timestamp, or null for now.
 * @param planned Values that take precedence over the stored ones.
 */
export async function lookUpItem(path, at = null, planned = new Map()) {
  if (!isItemValue(path)) return undefined;
  if (!isUrlSafe(path)) return true;
  const query = `recurse&consistency=available${at === null ? "" : `&at=${encodeURIComponent(at)}`}`;
  const entries = await get(`kv/${path.replace(/value$/, "")}?${query}`).catch(() => []);
  const stored = entries.map(({ Key, Value }) => [encodeKey(Key), fromBase64(Value ?? "")]);
  return judgeItem(path, new Map([...stored, ...planned]));
}
