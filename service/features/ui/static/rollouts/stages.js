// Computes the stages shown on the rollout page: one per step, plus one for promotion.
//
// Each stage has these fields:
// - step: the configured step, such as "25%", or undefined for promotion.
// - phase: "pending", "running", "passed", "stopped", or "ended-early" (by a manual promotion). A
//   stage that never ran is "skipped" if the rollout was promoted, and "unreached" if it was
//   aborted.
// - bakeFraction: how much of the bake time has elapsed, from 0 to 1.
// - instances: the instances that this stage adds, as `{ Name, Group, State, Reason }`.

import { isActive, soleFailedInstance, stageDurationMs, wasWritten } from "./api.js";

/**
 * Return the stages. `clients` is the /v1/clients list, or null. It describes the instances as they
 * are now, so it's ignored once the rollout has finished.
 */
export function buildStages(rollout, clients) {
  const { Steps, Step } = rollout;
  const instances = listInstances(rollout, isActive(rollout) ? clients : null);
  const canaryCount = instances.filter(({ isCanary }) => isCanary).length;
  const groupCount = new Set(instances.map(({ Group }) => Group).filter(Boolean)).size;
  const lastStarted = Math.min(Step, Steps.length) - 1;
  const current = wasWritten(rollout) ? Steps.length : lastStarted;

  // Return the cumulative number of instances at the end of a stage.
  function cumulativeCount(position) {
    if (position === Steps.length) return instances.length;
    if (position === lastStarted || (position > lastStarted && wasWritten(rollout))) return canaryCount;
    // The first step includes a canary from every group.
    const size = Math.max(groupCount, stepSize(Steps[position], rollout.Total));
    return position < lastStarted ? Math.min(size, canaryCount) : size;
  }

  function phaseOf(position) {
    if (position < current && position > lastStarted) return "skipped";
    if (position < current) return position === lastStarted && rollout.Promoted ? "ended-early" : "passed";
    if (position > current) return isActive(rollout) ? "pending" : "unreached";
    if (rollout.State === "done") return rollout.Cause?.Kind === "promoted" ? "ended-early" : "passed";
    return isActive(rollout) ? "running" : "stopped";
  }

  let end = 0;
  return [...Steps, undefined].map((step, position) => {
    const [start, phase] = [end, phaseOf(position)];
    end = Math.max(start, cumulativeCount(position));
    const bakeFraction = phase === "passed" ? 1 : Number(position === current) * bakeProgress(rollout);
    return { step, phase, bakeFraction, instances: instances.slice(start, end) };
  });
}

const stepSize = (step, total) =>
  (step.endsWith("%") ? Math.ceil((parseFloat(step) * total) / 100) : Number(step));

/** Return the time spent in the current stage. */
export const stageElapsedMs = ({ StepStarted, Ended, nowMs }) =>
  Math.max(0, (Date.parse(Ended) || nowMs) - Date.parse(StepStarted)) || 0;

const bakeProgress = (rollout) => Math.min(1, stageElapsedMs(rollout) / stageDurationMs(rollout)) || 0;

/** Return the canaries in selection order, then the other instances, which may be unnamed. */
function listInstances(rollout, clients) {
  const { ID, Instances, Failed, Total } = rollout;
  // A "fetched" client reads keys without reporting its health, so it can't be a canary.
  const participates = ({ State, OptedOut }) => State !== "fetched" && !OptedOut;
  const unmatchedClients = new Set(clients?.filter(participates));
  const byName = Map.groupBy(unmatchedClients, ({ Name }) => Name);
  const failed = new Set(Failed);

  // Remove and return the unmatched clients for a canary. There can be several, because the API
  // only lists a rollout's canaries by name, which isn't unique across groups.
  function takeClients(Name) {
    const sameName = byName.get(Name)?.filter((client) => unmatchedClients.has(client));
    if (!sameName) return [{ Name, hasLeft: Boolean(clients) }];
    const inRollout = sameName.filter(({ Rollout }) => Rollout === ID);
    const matches = inRollout.length > 0 ? inRollout : sameName.slice(0, 1);
    for (const client of matches) unmatchedClients.delete(client);
    return matches;
  }

  // This removes the name from `failed`, so that each failure is only shown once.
  function claimInstance(client, isCanary) {
    const { Name, Group, Reason, Crash } = client;
    const State = failed.delete(Name) ? "failed" : instanceState(rollout, isCanary, client);
    const cause = State === "failed" && Name === soleFailedInstance(rollout) && rollout.Cause?.Detail;
    return { Name, Group, State, isCanary, Reason: cause || Reason || Crash };
  }

  const canaries = Instances.flatMap(takeClients).map((client) => claimInstance(client, true));
  const namedNonCanaries = clients
    ? [...unmatchedClients].filter(({ State }) => State !== "lost" || wasWritten(rollout))
    : [...failed].map((Name) => ({ Name }));
  const unnamedCount = clients ? 0 : Math.max(0, Total - canaries.length - namedNonCanaries.length);
  const nonCanaries = [...namedNonCanaries, ...Array(unnamedCount).fill({})]
    .map((client) => claimInstance(client, false));
  return [...canaries, ...nonCanaries];
}

function instanceState(rollout, isCanary, client) {
  const { ID, State } = rollout;
  if (!isCanary && !wasWritten(rollout)) return "unchanged";
  // The API calls an aborted rollout "withdrawn". Its instances have returned to the old values.
  if (State === "withdrawn") return "returned";
  if (client.hasLeft) return "left";
  if (!client.State) return "changed";
  if (!client.Healthy || (wasWritten(rollout) && client.State === "rejected")) return "failed";
  const hasChange = client.Rollout === ID || (wasWritten(rollout) && client.State === "current");
  return hasChange ? "changed" : "unchanged";
}
