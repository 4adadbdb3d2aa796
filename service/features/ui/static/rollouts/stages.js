// Works out what the page of a rollout draws: its stages, and the instances of each one.
//
// Each step is a stage, and one more stage stands for the write of the keys. A stage is:
//   step       the step as the user has given it, such as "25%"; undefined for the last stage
//   phase      "passed", "running", "stopped", "cut", "ahead", "unreached" or "skipped"
//   share      the part of the bake time that has passed, from 0 to 1
//   instances  those that get the change in this stage, as `{ Name, State, Reason }`

import { culpritOf, endingOf, isActive, watchMs } from "./record.js";

const PROMOTED = "it was promoted by hand";

/** `clients` are those of /v1/clients, or null. Only an active rollout uses them. */
export function stagesOf(rollout, clients) {
  const { Steps, Step, Instances, Index } = rollout;
  const instances = instancesOf(rollout, isActive(rollout) ? clients : null);
  const lastTried = Math.min(Step, Steps.length) - 1;
  const present = Index > 0 ? Steps.length : lastTried;

  function endOf(place) {
    if (place === Steps.length) return instances.length;
    if (place === lastTried || (place > lastTried && Index > 0)) return Instances.length;
    const size = sizeOf(Steps[place], rollout.Total);
    return place < lastTried ? Math.min(size, Instances.length) : size;
  }

  function phaseOf(place) {
    if (place < present && place > lastTried) return "skipped";
    if (place < present) return place === lastTried && rollout.Promoted ? "cut" : "passed";
    if (place > present) return isActive(rollout) ? "ahead" : "unreached";
    if (rollout.State === "done") return rollout.Reason === PROMOTED ? "cut" : "passed";
    return isActive(rollout) ? "running" : "stopped";
  }

  let end = 0;
  return [...Steps, undefined].map((step, place) => {
    const [start, phase] = [end, phaseOf(place)];
    end = Math.max(start, endOf(place));
    const share = phase === "passed" ? 1 : Number(place === present) * bakedShare(rollout);
    return { step, phase, share, instances: instances.slice(start, end) };
  });
}

const sizeOf = (step, total) =>
  (step.endsWith("%") ? Math.ceil((parseFloat(step) * total) / 100) : Number(step));

/** The time that the present stage has had. */
export const stageMs = ({ StepStarted, Ended, nowMs }) =>
  Math.max(0, (Date.parse(Ended) || nowMs) - Date.parse(StepStarted)) || 0;

const bakedShare = (rollout) => Math.min(1, stageMs(rollout) / watchMs(rollout)) || 0;

/** The chosen instances in the order of their choice, then the others. Some have no known name. */
function instancesOf(rollout, clients) {
  const { Instances, Failed, Total } = rollout;
  const isRunning = ({ State }) => State !== "fetched" && (State !== "lost" || rollout.Index > 0);
  const names = new Set([...Instances, ...Failed]);
  for (const client of clients?.filter(isRunning) ?? []) names.add(client.Name);
  const byName = new Map(clients?.map((client) => [client.Name, client]));
  const [chosen, failed] = [new Set(Instances), new Set(Failed)];
  const unnamed = Array.from({ length: clients ? 0 : Total - names.size });
  return [...names, ...unnamed].map((Name) => {
    const client = byName.get(Name);
    const State = failed.has(Name) ? "failed" : stateOf(rollout, chosen.has(Name), client);
    const isCulprit = State === "failed" && Name === culpritOf(rollout);
    return { Name, State, Reason: isCulprit ? endingOf(rollout).detail : client?.Reason };
  });
}

function stateOf({ ID, State, Index }, isChosen, client) {
  if (!isChosen && Index === 0) return "unchanged";
  if (State === "withdrawn") return "returned";
  if (!client) return "changed";
  if (!client.Healthy || (Index > 0 && client.State === "rejected")) return "failed";
  const hasChange = client.Rollout === ID || (Index > 0 && client.State === "current");
  return hasChange ? "changed" : "unchanged";
}
