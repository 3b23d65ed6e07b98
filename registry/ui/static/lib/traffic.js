/** The API's figures and verdicts about calls, shown alike on every page. */

import { h } from "./dom.js";
import { millis, percent, rate } from "./format.js";
import { link } from "./router.js";
import { badge, notice } from "./widgets.js";

/** @import { Column } from "./table.js" */
/** @import { Tone } from "./widgets.js" */

/**
 * @typedef {object} Figures
 * @property {number} Requests
 * @property {number} RequestsPerSecond
 * @property {number} ErrorRate
 * @property {number} RefusedRate
 * @property {number} P50Ms
 * @property {number} P99Ms
 * @property {Record<string, number>} Reasons
 */
/** @typedef {{Kind: string, Name: string, Source: string, Destination: string, Action: string}} Rule */
/** @typedef {{State: string, Why: string}} Verdict */
/** @typedef {Figures & Verdict & {Source: string, Destination: string, Rule: Rule | null}} Edge */
/** @typedef {Figures & Verdict & {Name: string, Instances: number, Passing: number}} Service */
/** @typedef {{Services: Service[], Edges: Edge[], Notes: string[]}} Graph */

/**
 * The states, worst first.
 * @type {Record<string, Tone>}
 */
export const TONES = {
  down: "bad",
  denied: "denied",
  failing: "bad",
  refused: "denied",
  degraded: "warn",
  ok: "good",
  idle: "idle",
};

/** @param {Verdict} it */
export const rank = (it) => Object.keys(TONES).indexOf(it.State);

/** @param {Verdict} it */
export const isSick = (it) => it.State !== "ok" && it.State !== "idle";

/** @param {{State: string}} it */
export const stateBadge = (it) => badge(TONES[it.State], it.State);

/**
 * What the server says about gaps in its figures.
 * @param {{Notes: string[]} | null} response
 */
export const notes = (response) => response?.Notes.map((it) => notice("info", it));

/** @param {string} name */
export const serviceLink = (name) => link("service", { name }, name);

/**
 * @param {string} title
 * @param {Exclude<keyof Figures, "Reasons">} key
 * @param {(value: number) => string} format
 * @returns {Required<Column<Partial<Figures>>>}
 */
function figure(title, key, format) {
  return {
    title,
    numeric: true,
    value: (it) => it[key] ?? 0,
    cell: (it) =>
      it[key]
        ? format(it[key])
        : h("span", { class: "muted" }, it.Requests && format === percent ? "0%" : "–"),
  };
}

export const FIGURES = [
  figure("Requests", "RequestsPerSecond", rate),
  figure("Errors", "ErrorRate", percent),
  figure("Refused", "RefusedRate", percent),
  figure("p50", "P50Ms", millis),
  figure("p99", "P99Ms", millis),
];

/**
 * For `facts` and `stats`.
 * @param {Partial<Figures>} figures
 */
export const figurePairs = (figures) => FIGURES.map((it) => [it.title, it.cell(figures)]);

/**
 * The rule behind an edge's state, as a link to its page.
 * @param {Edge} edge
 */
export function ruleLink({ Rule: rule, Source, Destination }) {
  if (!rule) return null;
  const title = `${rule.Kind} ${rule.Name.replace("=>", "→")}`;
  switch (rule.Kind) {
    case "intention":
      return link("intentions", { source: rule.Source, destination: rule.Destination }, title);
    case "default":
      return link(
        "intentions",
        { source: Source, destination: Destination },
        `default policy: ${rule.Action}`,
      );
    case "experiment":
      return link("service", { name: rule.Destination || Destination, tab: "experiments" }, title);
    default:
      return link("config", { q: rule.Destination || Destination }, title);
  }
}

/** @type {Column<Edge>[]} */
export const EDGE_COLUMNS = [
  { title: "State", value: rank, cell: stateBadge },
  ...FIGURES,
  { title: "Rule", cell: ruleLink },
];
