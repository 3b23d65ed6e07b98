/** A service's canary: its step, its evidence, its history, and the operator's buttons. */

import { ApiError, path, send } from "../../lib/api.js";
import { canaryBadge, candidateOf, listCanaries, reasonOf, stateOf } from "../../lib/canaries.js";
import { dialog } from "../../lib/dialog.js";
import { h, redraw } from "../../lib/dom.js";
import { field } from "../../lib/form.js";
import { count, millis, percent } from "../../lib/format.js";
import { offerOverride } from "../../lib/refusals.js";
import { grid } from "../../lib/table.js";
import { button, card, empty, notice, stats, time } from "../../lib/widgets.js";

/** @import { Canary, CanaryEvent } from "../../lib/canaries.js" */
/** @import { Tab } from "../service.js" */

/** A safe command gives the new version no more calls, so it holds even if the canary has taken a step. */
const ACTIONS = [
  {
    command: "pause",
    label: "Pause",
    isSafe: true,
    effect: "The canary stays at this step, unless it does harm.",
  },
  { command: "resume", label: "Resume", isSafe: false, effect: "The leader judges this step again." },
  {
    command: "promote",
    label: "Promote",
    isSafe: false,
    effect: "The canary jumps to its last step without evidence.",
  },
  { command: "abort", label: "Abort", isSafe: true, effect: "All requests return to the old version." },
  {
    command: "rollback",
    label: "Roll back",
    isSafe: true,
    effect: "All requests return to the old version.",
  },
];

/** @type {import("../../lib/table.js").Column<CanaryEvent>[]} */
const HISTORY = [
  { title: "Time", cell: (event) => time(event.Time) },
  { title: "Event", value: (event) => event.Event },
  { title: "Share", numeric: true, value: (event) => `${event.Weight ?? 0}%` },
  { title: "Reason", cell: (event) => event.Reason },
];

/** @param {Tab} tab */
export default async function canary(tab) {
  await tab.page.poll(async () => {
    const [rollout] = await listCanaries(tab.name);
    redraw(
      tab.body,
      rollout
        ? view(tab, rollout)
        : empty(
            "This service has no canary. Start one with ",
            h("code", {}, `weft canary start ${tab.name} --version VERSION`),
            ".",
          ),
    );
  });
}

/**
 * @param {Tab} tab
 * @param {Canary} canary
 */
function view(tab, canary) {
  const { Steps, Weight, Status, Live, MaxErrorPercent, MaxP99 } = canary;
  const old = Live?.Old?.Requests ? Live.Old : undefined;
  const errorLimit = MaxErrorPercent === undefined ? undefined : `${MaxErrorPercent}%`;
  const state = stateOf(canary);
  const actions = tab.rights.write ? offered(canary) : [];
  const steps = Steps.map((weight) =>
    h(
      "li",
      { class: weight <= Weight && "reached", "aria-current": weight === Weight && "step" },
      `${weight}%`,
    ),
  );
  return [
    card(
      null,
      h(
        "div",
        { class: "row spread" },
        h("div", { class: "row" }, h("h2", {}, share(canary)), canaryBadge(canary)),
        h(
          "div",
          { class: "row" },
          actions.map((action) => button(action.label, () => act(tab, canary, action))),
        ),
      ),
      state !== "ended" && h("ol", { class: "steps", "aria-label": "Steps" }, steps),
      canary.Stuck
        ? notice("bad", h("strong", {}, "The leader cannot roll this canary back. "), reasonOf(canary))
        : h("p", { class: "muted" }, Live ? Live.Next : reasonOf(canary)),
      Status?.Losers &&
        h("p", {}, `These versions get requests only if no other can serve: ${Status.Losers.join(", ")}`),
    ),
    Live &&
      stats([
        ["Requests in this step", count(Live.Requests)],
        [
          against("Errors", errorLimit, old && percent(old.ErrorRate)),
          Live.Requests ? percent(Live.ErrorRate) : "–",
        ],
        [against("p99", MaxP99, old && millis(old.P99Ms)), Live.Requests ? millis(Live.P99Ms) : "–"],
        ["Waiting for an answer", count(Live.Waiting)],
      ]),
    grid("History", HISTORY, Status?.History?.toReversed() ?? []),
  ];
}

/** @param {Canary} canary */
function share(canary) {
  const { Weight, LeastWeight, MostWeight } = canary;
  const takes = `${candidateOf(canary)} takes`;
  if (LeastWeight === undefined) return `${takes} ${Weight}% of the requests`;
  if (LeastWeight === MostWeight) return `${takes} ${MostWeight}% of the requests, as the routes decide`;
  return `${takes} ${LeastWeight}% to ${MostWeight}% of the requests, by route`;
}

/**
 * The server says which commands apply. Of Abort and Roll back, one is enough. A stuck canary waits for its rollback.
 * @param {Canary} canary
 */
function offered({ Commands = [], Stuck }) {
  const hasBoth = Commands.includes("abort") && Commands.includes("rollback");
  const spare = hasBoth && (Stuck ? "abort" : "rollback");
  return ACTIONS.filter(({ command }) => Commands.includes(command) && command !== spare);
}

/**
 * A figure's label, with its limit or the old version's value.
 * @param {string} label
 * @param {string | undefined} limit
 * @param {string | undefined} old
 */
function against(label, limit, old) {
  if (limit) return `${label} (limit ${limit})`;
  return old ? `${label} (old version ${old})` : label;
}

/**
 * @param {Tab} tab
 * @param {Canary} canary As the user saw it.
 * @param {(typeof ACTIONS)[number]} action
 */
async function act({ page, name }, canary, { command, label, isSafe, effect }) {
  /** @type {(values: Record<string, string>, override?: object) => Promise<void>} */
  async function submit({ Reason }, override) {
    /** @param {Canary} seen */
    const sendFor = (seen) =>
      send("PUT", path`mesh/canary/${command}/${name}`, {
        query: { cas: seen.ModifyIndex },
        json: { Reason, Force: Boolean(override) },
      });
    /** @param {unknown} error */
    async function followStep(error) {
      if (!(isSafe && error instanceof ApiError && error.code === "changed")) throw error;
      const [latest] = await listCanaries(name);
      if (candidateOf(latest) !== candidateOf(canary)) throw error;
      return sendFor(latest);
    }
    await sendFor(canary)
      .catch(followStep)
      .catch(offerOverride(`${label} anyway`));
  }
  await dialog(
    `${label} ${candidateOf(canary)} of ${name}`,
    label,
    submit,
    h("p", {}, `${share(canary)}. ${effect}`),
    field("Reason", "Reason", { hint: "Optional. The history keeps it." }),
  );
  await page.refresh();
}
