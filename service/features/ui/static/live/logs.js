// Draws the end of each node's log, with one cell for each entry.

import { canCompareLogs, nodeName } from "../cluster/nodes.js";
import { h } from "../lib/dom.js";
import { counted, number } from "../lib/words.js";
import { section } from "../parts/layout.js";

const CELLS = 16;
const MEANINGS = { safe: "safe: a majority has it", written: "waits for a majority" };
const ABSENT = {
  missing: "not known to be on this node",
  unreported: "not known while no node leads",
};

export function logs(scene) {
  const last = Math.max(scene.last_index, ...scene.nodes.map((node) => node.last_index));
  const first = Math.max(1, last - CELLS + 1);
  const indexes = Array.from({ length: last - first + 1 }, (_, place) => first + place);
  const absent = canCompareLogs(scene) ? "missing" : "unreported";
  const legend = Object.entries({ ...MEANINGS, [absent]: ABSENT[absent] })
    .map(([kind, text]) => h("li", h(`span.cell.${kind}`), text));
  return section("The log of each node", h("ul.legend", legend),
    scene.nodes.map((node) =>
      h("div.log",
        nodeName(node),
        h("div.cells", { "aria-hidden": "true" },
          indexes.map((index) => cell(index, kindOf(index, node, scene) ?? absent))),
        h("span.quiet", position(node, last, scene)))));
}

function kindOf(index, node, { commit_index }) {
  if (index > node.last_index) return null;
  return index <= commit_index ? "safe" : "written";
}

function cell(index, kind) {
  const label = index < 10_000 ? index : `…${String(index).slice(-3)}`;
  return h("span.cell", { class: kind }, kind === "unreported" ? "?" : label);
}

function position({ last_index, health }, last, scene) {
  if (last_index === null) return "not known";
  if (!canCompareLogs(scene)) return `has at least ${number(last_index)}`;
  if (last_index === last) return `has all ${number(last)}`;
  const lacks = health === "down" ? "lacks up to" : "lacks";
  return `${lacks} ${counted(last - last_index, "entry", "entries")}`;
}
