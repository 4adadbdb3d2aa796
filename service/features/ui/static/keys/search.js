// Finds keys by a part of their name or value. The node searches in steps.

import { editOf } from "../application/record.js";
import { deletedSection } from "../history/deleted.js";
import { get, nullIf } from "../lib/api.js";
import { fill, h, patch } from "../lib/dom.js";
import { counted } from "../lib/words.js";
import { button } from "../parts/form.js";
import { pageHead } from "../parts/layout.js";
import { failure } from "../parts/notice.js";
import { keyTable, staleNotice } from "./parts.js";
import { nameOf, pathOf } from "./paths.js";

const PAGE_ROWS = 50;
/** After this number of steps, the search goes on only if the user asks for more. */
const STEPS_MAX = 50;

export function searchPage({ query, signal, context }) {
  const wanted = query.get("q")?.trim();
  if (!wanted) return pageHead("Find a key", "Press / and type any part of its name or value.");
  const [status, results, end] = [h("span", { role: "status" }), h("div.found"), h("div.pager")];
  const label = (path) =>
    nameOf(path).split(wanted).map((part, place) => [place > 0 && h("mark", wanted), part]);
  const rows = [];
  let next = "";

  async function search() {
    const enough = rows.length + PAGE_ROWS;
    fill(status, "Searching…");
    fill(end);
    try {
      for (let step = 0; step < STEPS_MAX; step += 1) {
        if (next === null || rows.length >= enough || signal.aborted) break;
        const page =
          await get(`ui/search?values&q=${pathOf(wanted)}&start=${next}&limit=${PAGE_ROWS}`);
        rows.push(...await withoutSecrets(page.entries, wanted));
        next = page.next;
        patch(results, page.stale && staleNotice(), rows.length > 0 && keyTable(rows, label));
      }
      fill(end, next !== null && button("Find more", search));
    } catch (error) {
      fill(end, failure(error, "The search stopped"));
    }
    fill(status, `Found ${counted(rows.length, "key")}${next === null ? "" : " so far"}.`);
  }
  search();
  const scope = context.acl.enabled ? " that your token may read" : "";
  const lead = [status, ` The search looks at names and values${scope}, except hidden secrets.`];
  const deleted = context.history && deletedSection(`q=${pathOf(wanted)}`, label, signal);
  return [pageHead(`Keys with “${wanted}”`, lead), results, end, deleted];
}

/** The node knows secrets by their looks. This also hides those that only a schema declares. */
async function withoutSecrets(rows, wanted) {
  const read = (path) => get(`${path}?consistency=available`);
  const bound = rows.length > 0 ? (await read("schemas").catch(nullIf(501)))?.Schemas ?? [] : [];
  const covers = ({ Prefix }, { key }) => key.startsWith(Prefix);
  const needed = bound.filter((binding) => rows.some((row) => covers(binding, row)));
  const schemas = await Promise.all(needed.map(({ Prefix }) => read(`schema/${pathOf(Prefix)}`)));
  const isSecret = (row) =>
    schemas.some((schema) => covers(schema, row) && editOf({ schema }, row.path).secret);
  return rows.map((row) => ({ ...row, secret: isSecret(row) }))
    .filter(({ key, secret }) => !secret || key.toLowerCase().includes(wanted.toLowerCase()));
}
