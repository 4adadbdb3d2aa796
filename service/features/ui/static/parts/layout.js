// Headings, tables and lists that all pages use.

import { h } from "../lib/dom.js";

/** The top of a page: its largest line, an optional explanation, and optional buttons. */
export const pageHead = (title, lead, ...controls) =>
  h("div.page-head",
    h("div", h("h1", title), lead && h("p.lead", lead)),
    controls.some(Boolean) && h("div.actions", controls));

export const section = (title, aside, ...content) =>
  h("section", h("div.section-head", h("h2", title), aside), content);

/**
 * A table. Each row is a list of cells, and its first cell names the row.
 * The roles are explicit, because on a phone the table is not laid out as a table.
 */
export function table(kind, columns, rows) {
  const heading = (name) => h("th", { role: "columnheader" }, name);
  const cell = (content, place) =>
    place === 0
      ? h("th", { role: "rowheader" }, content)
      : h("td", { role: "cell", "data-label": columns[place] }, content);
  return h(`table.${kind}`, { role: "table" },
    h("thead", h("tr", { role: "row" }, columns.map(heading))),
    h("tbody", rows.map((cells) => h("tr", { role: "row" }, cells.map(cell)))));
}

/** A list of names with their values, from the properties of an object. */
export const facts = (values) =>
  h("dl.facts",
    Object.entries(values).map(([name, value]) => h("div", h("dt", name), h("dd", value))));

/** Put `separator` between the elements. */
export const separated = (elements, separator = ", ") =>
  elements.map((element, place) => [place > 0 && separator, element]);

export const quiet = (...content) => h("span.quiet", content);
