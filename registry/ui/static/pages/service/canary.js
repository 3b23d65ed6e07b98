/** A service's canary: its step, its evidence, its history, and the operator's buttons. */

import { get, path, send } from "../../lib/api.js";
import { dialog } from "../../lib/dialog.js";
import { h, redraw } from "../../lib/dom.js";
import { field } from "../../lib/form.js";
import { count, millis, percent } from "../../lib/format.js";
import { grid } from "../../lib/table.js";
import { badge, button, card, empty, stats, time } from "../../lib/widgets.js";

/** @import { Tab } from "../service.js" */
/** @typedef {{Time: string, Event: string, Weight?: number, Reason?: string}} CanaryEvent */
/** @typedef {{Requests: number, ErrorRate: number, P99Ms: number}} Figures */
/**
 * @typedef {object} Canary
 * @property {string} ServiceSubset
 * @property {number[]} Steps
 * @property {number} Weight
 * @property {number} [MaxErrorPercent]
 * @property {string} [MaxP99]
 * @property {{Phase?: string, History?: CanaryEvent[]}} [Status]
 * @property {Figures & {Old?: Figures, Waiting: number, Next: string}} [Live]
 */

/** @type {Record<string, import("../../lib/widgets.js").Tone>} */
const TONES = { running: "info", paused: "warn", promoted: "good", "rolled-back": "bad" };

const ACTIONS = [
  { label: "Pause", phases: ["running"], effect: "The canary stays at this step, unless it does harm." },
  { label: "Resume", phases: ["paused"], effect: "The leader judges this step again." },
  {
    label: "Promote",
    phases: ["running", "paused"],
    effect: "The canary jumps to its last step without evidence.",
  },
  { label: "Abort", phases: ["running", "paused"], effect: "The original splitter returns." },
  { label: "Roll back", phases: ["promoted"], effect: "All requests return to the old version." },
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
    const [rollout] = await get("mesh/canaries", { service: tab.name });
    redraw(
      tab.body,
      rollout
        ? view(tab, rollout)
        : empty(
            "This service has no canary. Start one with ",
            h("code", {}, `weft canary start ${tab.name} --to SUBSET`),
            ".",
          ),
    );
  });
}

/**
 * @param {Tab} tab
 * @param {Canary} canary
 */
function view(tab, { ServiceSubset, Steps, Weight, Status, Live, MaxErrorPercent, MaxP99 }) {
  const old = Live?.Old?.Requests ? Live.Old : undefined;
  const errorLimit = MaxErrorPercent === undefined ? undefined : `${MaxErrorPercent}%`;
  const phase = Status?.Phase ?? "running";
  const actions = ACTIONS.filter((action) => tab.rights.write && action.phases.includes(phase));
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
        h(
          "div",
          { class: "row" },
          h("h2", {}, `${ServiceSubset} takes ${Weight}% of the requests`),
          badge(TONES[phase] ?? "idle", phase),
        ),
        h(
          "div",
          { class: "row" },
          actions.map((action) => button(action.label, () => act(tab, action))),
        ),
      ),
      h("ol", { class: "steps", "aria-label": "Steps" }, steps),
      Live && h("p", { class: "muted" }, Live.Next),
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
 * @param {(typeof ACTIONS)[number]} action
 */
async function act({ page, name }, { label, effect }) {
  const route = path`mesh/canary/${label.toLowerCase().replace(" ", "")}/${name}`;
  await dialog(
    `${label} the canary of ${name}`,
    label,
    (json) => send("PUT", route, { json }),
    h("p", {}, effect),
    field("Reason", "Reason", { hint: "Optional. The history keeps it." }),
  );
  await page.refresh();
}
