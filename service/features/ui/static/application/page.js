// One application: its values, its instances, its rules and its history.

import { followed } from "../history/follow.js";
import { changeList, changesHref } from "../history/list.js";
import { untrusted } from "../history/parts.js";
import { filterOf, readChanges } from "../history/record.js";
import { explanation, since } from "../instances/incident.js";
import { instancePanel } from "../instances/panel.js";
import { canonical, folderHref, nameOf, pathOfExact } from "../keys/paths.js";
import { schemaSentence } from "../keys/schema.js";
import { accessTo, listFolder } from "../keys/store.js";
import { ApiError } from "../lib/api.js";
import { h, patch } from "../lib/dom.js";
import { go, setTitle } from "../lib/router.js";
import { listed } from "../lib/words.js";
import { command, program, shellWord } from "../parts/command.js";
import { linkButton } from "../parts/form.js";
import { pageHead, section } from "../parts/layout.js";
import { notice } from "../parts/notice.js";
import { activeRollouts, rolloutNotice } from "../rollouts/parts.js";
import { readProtections } from "../rollouts/proposal.js";
import { shortTime } from "../rollouts/record.js";
import { comparePage } from "./compare.js";
import { draftOf } from "./draft.js";
import { applicationHref, editOf, readSchema, readValues } from "./record.js";
import { reviewPage } from "./review.js";
import { ValueTable } from "./table.js";
import { timeline } from "./timeline.js";

const CHANGES_MAX = 8;

export async function applicationPage(visit) {
  const { rest, query, context } = visit;
  if (!rest) return go(folderHref(""));
  const path = canonical(rest).replace(/\/?$/, "/");
  setTitle(nameOf(path));
  const [{ count, writable }, schema] = await Promise.all([listFolder(path, "", 1), readSchema(path)]);
  if (!count && !(await accessTo(path)).read) {
    throw new ApiError(`Your token may not read ${nameOf(path)}.`, { status: 403 });
  }
  const draft = draftOf(path, context.token?.accessor);
  const application = { path, draft, schema, writable };
  if (query.get("do") === "compare") return comparePage(application, query.get("with") ?? "");
  return [
    draft.dropped.size > 0 && notice("warning", "The reload has dropped a part of your draft",
      "Secrets and binary values are never stored in the browser.",
      `Edit ${listed([...draft.dropped].map(nameOf))} again.`),
    await (query.get("do") === "review" ? reviewPage(application) : valuesPage(application, visit)),
  ];
}

async function valuesPage(application, visit) {
  const { path, schema } = application;
  const [filter, table, status] = [filterOf(path), new ValueTable(application), h("div.status")];
  const loadPast = () => Promise.all([readHistory(application), activeRollouts(path)]);
  function drawPast([page, rollouts]) {
    patch(status, rollouts.map(rolloutNotice));
    return section("History", h("a", { href: changesHref(path) }, "All changes"), changeList(page));
  }
  const incident = h("div.incident");
  function drawIncident(list) {
    patch(incident, list?.Incident && incidentNotice(list));
    table.markRejected(list?.Incident?.RejectedKeys ?? {});
  }
  const [values, past, instances, chart, rules] = await Promise.all([
    followed(visit, filter, () => readValues(path), (found) => table.render(found)),
    visit.context.history && followed(visit, filter, loadPast, drawPast),
    instancePanel("prefix", path, visit.signal, drawIncident),
    timeline(path, visit.signal),
    readProtections(path).catch(console.warn),
  ]);
  return h("div.application",
    pageHead(nameOf(path), null,
      linkButton("Compare", applicationHref(path, { do: "compare" })),
      linkButton("Browse the keys", folderHref(path))),
    incident,
    status,
    h("div.with-aside",
      values,
      h("div.about", instances, rules && protectionView(path, rules), schemaView(path, schema))),
    chart,
    past);
}

/** The latest changes, without the values that the schema calls secrets. */
async function readHistory(application) {
  const page = await readChanges(filterOf(application.path), null, CHANGES_MAX);
  for (const key of page.changes.flatMap(({ Keys }) => Keys)) {
    if (editOf(application, pathOfExact(key.Key)).secret) key.New &&= undefined;
  }
  return page;
}

function incidentNotice({ Incident, Clients }) {
  const reason = Clients.map(({ Reason, Crash }) => Reason || Crash).find(Boolean);
  return notice("bad", `Instances have been failing${since(Incident)}`,
    reason && untrusted(reason), explanation(Incident, "primary"));
}

function protectionView(path, rules) {
  const protect = (name, options) => command(`kvorum protect ${shellWord(name)} ${options}`);
  const ruleView = ({ Prefix, Steps, Bake, Confirm, Gates }) => [
    h("p", `${Prefix} changes only by a rollout, or in an emergency. This command sets its rule:`),
    protect(Prefix, [
      `--steps ${Steps.join(",")} --bake ${shortTime(Bake)} --confirm ${shortTime(Confirm)}`,
      ...Gates.map((name) => `--gate ${shellWord(name)}`),
    ].join(" ")),
  ];
  return section("Protection", null, rules.length > 0 ? rules.map(ruleView) : [
    h("p", "A write can reach all instances at once. This command allows only rollouts, ",
      "so programs that write or lock these keys directly are then refused:"),
    protect(nameOf(path), "--steps 1,25%"),
  ]);
}

const schemaView = (path, schema) =>
  section("Schema", null,
    h("p", schema ? [schemaSentence(schema), " To replace it:"] : "To check values before a write:"),
    command(`kvorum schema set ${shellWord(schema?.Prefix ?? nameOf(path))} schema.json`),
    schema && h("details",
      h("summary", "Show the schema"), program(JSON.stringify(schema.Schema, null, 2))));
