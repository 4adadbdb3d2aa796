// API helpers for an application's values and schema.
//
// An application is `{ path, draft, schema, writable, isOperator }`, where `schema` is a /v1/schema
// response.

import { keyCount } from "../keys/parts.js";
import { decodeKey, displayName, encodeExactKey, encodeKey } from "../keys/paths.js";
import { checkSchema } from "../keys/schema.js";
import { listFolder } from "../keys/store.js";
import { ApiError, get, nullIf } from "../lib/api.js";
import { fromBase64 } from "../lib/bytes.js";
import { withQuery } from "../lib/url.js";
import { isDeclaredSecret } from "../values/declared-secrets.js";
import { judgeItem } from "../values/secret-items.js";

const REF_DEPTH_MAX = 10;

export const applicationHref = (path, query = {}) => withQuery(`applications/${path}`, query);

/** Fetch all application paths. These are only used for optional links, so errors are ignored. */
export const applicationPaths = () => get("applications?exact-keys")
  .then(({ Applications }) => Applications.map(({ Prefix }) => encodeExactKey(Prefix)), () => []);

/** Return a key's display name relative to its application. */
export const relativeName = (application, path) => displayName(path.slice(application.path.length));

/** Fetch every key under a prefix as `[path, { value, flags, version }]` pairs. */
export async function readValues(path) {
  const folder = await listFolder(path, "", 1);
  if (folder.more) {
    const problem = `${displayName(path)} has ${keyCount(folder)}, which is too many for one table.`;
    throw new ApiError(`${problem} Use the Keys page instead.`, { status: 413 });
  }
  const entries = await get(`kv/${path}?recurse&consistency=available`).catch(nullIf(404)) ?? [];
  const values = new Map(entries.map(({ Key, Value }) => [encodeKey(Key), fromBase64(Value ?? "")]));
  return entries.filter(({ Key, Value }) => Value || !Key.endsWith("/"))
    .map(({ Key, Flags: flags, ModifyIndex: version }) => {
      const key = encodeKey(Key);
      return [key, { value: values.get(key), flags, version, isSecretItem: judgeItem(key, values) }];
    });
}

/** Fetch the schema that covers a prefix, or null if there's none that the token can read. */
export async function readSchema(path) {
  const binding = await checkSchema(path);
  return binding && get(`schema/${encodeExactKey(binding.Prefix)}`).catch(nullIf(403));
}

/**
 * Return a key's subschema, or `{}`. This is only for display; validation happens on the server.
 */
export function subschemaFor({ schema }, path) {
  if (!schema || decodeKey(path) === null) return {};
  function resolve(part, depth = 0) {
    const choices = (part?.anyOf ?? part?.allOf)?.filter(({ type }) => type !== "null");
    const inner = part?.$ref?.split("/").slice(1).reduce((parent, name) => parent?.[name], schema.Schema)
      ?? (choices?.length === 1 && choices[0]);
    return { ...(inner && depth < REF_DEPTH_MAX && resolve(inner, depth + 1)), ...part };
  }
  const child = (part, name) =>
    resolve(part.properties?.[name] ?? part.items ?? part.additionalProperties);
  return decodeKey(path).slice(schema.Prefix.length).split("/").reduce(child, resolve(schema.Schema));
}

/** Create a diff that records whether its key is secret, so it stays masked after sign-out. */
export const createEdit = (path, before = null, after = null) =>
  ({ path, before, after, secret: isDeclaredSecret(path) });
