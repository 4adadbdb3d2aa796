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

/** The mark of a state: "current", "behind", "rejected" or "lost". */
export const stateMark = (state) =>
  svg(`svg.instance.${state}`, { viewBox: "0 0 10 16", "aria-hidden": "true" },
    svg("path", { d: SHAPES[state] }));

/** One mark for each instance `{ Name, State }`, or a bar if there are too many to count. */
export function instanceMarks(instances) {
  const groups = Object.keys(SHAPES)
    .map((state) => instances.filter(({ State }) => State === state))
    .filter((group) => group.length > 0);
  const named = ({ Name, State }) => h("span", { title: `${Name}: ${State}` }, stateMark(State));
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
