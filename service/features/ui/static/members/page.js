// The members of the cluster, and the changes that each of them allows.

import { activity, addressOf, following, nodeName } from "../cluster/nodes.js";
import { withQuery } from "../lib/address.js";
import { h } from "../lib/dom.js";
import { UNKNOWN, spelled } from "../lib/words.js";
import { actions, linkButton } from "../parts/form.js";
import { pageHead, quiet, table } from "../parts/layout.js";
import { CHANGES, changePage } from "./change.js";

export function membersPage({ rest, query, signal, context }) {
  const member = query.get("member") ?? "";
  if (Object.hasOwn(CHANGES, rest)) return changePage(rest, member, context.node, signal);
  const mayChange = context.may.operator_write;
  return following(signal, (overview) => [
    pageHead(`The cluster has ${nodeCount(overview.nodes.length)}.`,
      [tolerance(overview), !mayChange && ' To change them, a token needs operator = "write".'],
      mayChange && linkButton("Add a node", "members/add", "primary")),
    table("members", ["Node", "Role", "Address for nodes", "Address for clients", "Actions"],
      overview.nodes.map((node) => [
        nodeName(node, node.name === overview.node && h("small", "(this node)")),
        activity(node),
        h("code", node.address),
        addressOf(node) ? h("a", { href: addressOf(node) }, h("code", node.url)) : UNKNOWN,
        mayChange ? changeLinks(node, overview.leader) : quiet("not permitted"),
      ])),
  ]);
}

const nodeCount = (count) => `${spelled(count)} ${count === 1 ? "node" : "nodes"}`;

function tolerance({ voters, quorum, spare_voters: spare }) {
  const needs = `A change needs ${spelled(quorum)} of ${spelled(voters)} votes.`;
  if (spare < 0) return `${needs} Too few nodes answer.`;
  if (spare === 0) return `${needs} Right now, the cluster can't survive the loss of a voter.`;
  return `${needs} Right now, the cluster can survive the loss of ${nodeCount(spare)}.`;
}

function changeLinks({ name, voter, health }, leader) {
  const link = (action) => {
    const { label, title } = CHANGES[action];
    const href = withQuery(`members/${action}`, { member: name });
    return h(`a.${action}`,
      { href, title: title(name), class: action === "remove" && "bad" }, `${label}…`);
  };
  const canLead = voter && health === "healthy" && name !== leader;
  return actions(
    canLead && link("transfer"),
    link(voter ? "demote" : "promote"),
    link("replace"),
    link("remove"));
}
