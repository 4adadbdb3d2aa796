// Draws instances as marks. Each state has a shape and a colour; the text beside them has the word.

import { h, svg } from "../lib/dom.js";

const MARKS_MAX = 200;
/** The width that a state has at least, so that one rejection among thousands is visible. */
const SHARE_MIN_PERCENT = 1;

const SHAPES = {
  current: "M5 1v14",
  behind: "M5 8v7",
  rejected: "M1.5 4.5l7 7m0-7l-7 7",
  lost: "M5 4.5a3.5 3.5 0 0 0 0 7a3.5 3.5 0 0 0 0-7",
};

/** In a rollout, an instance is a square with a sign on it. */
const TILES = {
  failed: "M5 5l6 6m0-6l-6 6",
  changed: "M4.5 8.25l2.5 2.5l4.5-5",
  returned: "M11.5 8h-7m3-3l-3 3l3 3",
  unchanged: "",
};

/** The mark of a state, which is a key of SHAPES or of TILES. */
export function stateMark(state) {
  const frame = (kind, width, ...shapes) =>
    svg(`svg.${kind}.${state}`, { viewBox: `0 0 ${width} 16`, "aria-hidden": "true" }, shapes);
  if (state in SHAPES) return frame("instance", 10, svg("path", { d: SHAPES[state] }));
  const square = svg("rect", { x: 0.5, y: 0.5, width: 15, height: 15, rx: 2.5 });
  return frame("tile", 16, square, TILES[state] ? svg("path", { d: TILES[state] }) : null);
}

/** One mark for each instance `{ Name, State }`, or a bar if there are too many to count. */
export function instanceMarks(instances) {
  const groups = Object.keys({ ...SHAPES, ...TILES })
    .map((state) => instances.filter(({ State }) => State === state))
    .filter((group) => group.length > 0);
  const named = ({ Name, State }) =>
    h("span", { title: Name && `${Name}: ${State}` }, stateMark(State));
  return h("div.instance-marks", { "aria-hidden": "true" },
    instances.length > MARKS_MAX ? bar(groups, instances.length) : groups.flat().map(named));
}

function bar(groups, total) {
  const free = 100 - SHARE_MIN_PERCENT * groups.length;
  let end = 0;
  return svg("svg.shares", groups.map((group) => {
    const [start, share] = [end, SHARE_MIN_PERCENT + (free * group.length) / total];
    end += share;
    return svg(`rect.${group[0].State}`, { x: `${start}%`, width: `${share}%`, height: "100%" });
  }));
}
