/** The API's figures and verdicts about calls, shown alike on every page. */

import { h } from "./dom.js";
import { bytes, clock, count, millis, percent, rate, withLocalTimes } from "./format.js";
import { moment } from "./moment.js";
import { link } from "./router.js";
import { badge, button, notice } from "./widgets.js";

/** @import { Column } from "./table.js" */
/** @import { Tone } from "./widgets.js" */

/**
 * @typedef {object} Figures
 * @property {number} Requests
 * @property {number} RequestsPerSecond
 * @property {number} ErrorRate
 * @property {number} GivenUpRate
 * @property {number} RefusedRate
 * @property {number} P50Ms
 * @property {number} P99Ms
 * @property {number} Open
 * @property {number} Waiting
 * @property {number} RequestBytes
 * @property {number} ResponseBytes
 * @property {number} Queued
 * @property {number} HandedBack
 * @property {number} Shed
 * @property {number} Retries
 * @property {number} FailedMirrors
 * @property {number} Ejections
 * @property {Record<string, number>} Reasons
 * @property {Waits} [Waits]
 */
/** @typedef {Record<"P50Ms" | "P99Ms" | "Open" | "LongestMs" | "Unusual", number>} Waits On TCP connections. */
/** @typedef {{Kind: string, Name: string, Source: string, Destination: string, Action: string, Change?: number}} Rule */
/** @typedef {{State: string, Why: string}} Verdict */
/** @typedef {Figures & Verdict & {Source: string, Destination: string, Rule: Rule | null, Forbidden: number}} Edge */
/** @typedef {{Origin?: boolean, FailingOperation?: string, FailingSince?: string | null}} Onset */
/** @typedef {{Node: string, ID: string, State: string}} SickInstance Its checks pass. */
/** @typedef {{Instances: number, Healthy: number, Passing: number, InstancesHidden: boolean, SickInstances?: SickInstance[]}} Census */
/** @typedef {Figures & Verdict & Onset & Census & {Name: string}} Service */
/**
 * @typedef {Record<"Window" | "Since" | "Until", string> & Record<"HistorySince" | "HistoryUntil", string | null> &
 * {Notes: string[], Live: boolean, Measured: boolean, Incomplete: boolean}} Coverage
 */
/** @typedef {Coverage & {Services: Service[], Edges: Edge[]}} Graph */

/**
 * The states, worst first. A real failure ranks above an outcome that a rule intends.
 * @type {Record<string, Tone>}
 */
export const TONES = {
  down: "bad",
  failing: "bad",
  degraded: "warn",
  forbidden: "bad",
  refused: "denied",
  denied: "denied",
  ok: "good",
  idle: "idle",
  unknown: "idle",
};

/**
 * Within one state, a service where failures begin comes first, and so do unusual waits.
 * @param {{State: string, Waits?: Waits} & Onset} subject
 */
export const rank = (subject) =>
  Object.keys(TONES).indexOf(subject.State) - (subject.Origin || subject.Waits?.Unusual ? 0.5 : 0);

/** @param {{State: string}} subject */
export const isSick = (subject) => !["ok", "idle", "unknown"].includes(subject.State);

/**
 * How many instances pass their checks and serve their calls. An answer on the past knows only today's checks.
 * @param {Census} census
 */
export function healthyInstances({ Healthy, Passing, Instances, InstancesHidden }) {
  const share = `${moment().at ? Passing : Healthy} of ${Instances}`;
  if (!InstancesHidden) return share;
  const reason = h(
    "small",
    { class: "remark muted" },
    `${Instances ? "more are hidden: " : ""}needs node:read`,
  );
  return [Instances ? share : "hidden", reason];
}

export const healthyTitle = () => (moment().at ? "Passing instances now" : "Healthy instances");

/**
 * The share of the calls that failed or were given up.
 * @param {Figures} figures
 */
export const lostShare = (figures) => figures.ErrorRate + figures.GivenUpRate;

/**
 * Shows whether the failures originate in this service, in which operation, and when they began.
 * @param {Onset} service
 */
export function onset({ Origin, FailingOperation, FailingSince }) {
  const since = FailingSince && `since ${clock(FailingSince)}`;
  const operation = FailingOperation && `in ${FailingOperation}`;
  if (Origin) return ["Failures begin here", operation, since].filter(Boolean).join(", ");
  return since && `Failing ${since}`;
}

/** @param {{State: string}} subject */
export const stateBadge = (subject) => badge(TONES[subject.State], subject.State);

/**
 * The server's notes about gaps in its figures.
 * @param {{Notes: string[], Incomplete?: boolean} | null} response
 */
export const notes = (response) =>
  Boolean(response?.Notes.length) &&
  notice(
    response?.Incomplete ? "warn" : "info",
    response?.Notes.map((note) => h("div", {}, withLocalTimes(note))),
  );

/** @param {string} name Plaintext callers and hidden services have a name in brackets, and no page. */
export const isService = (name) => !/^\((plaintext|hidden )/.test(name);

/** @param {string} name */
const isHidden = (name) => name.startsWith("(hidden ");

/** @param {string} name */
export const serviceLink = (name) => (isService(name) ? link("service", { name }, name) : name);

/**
 * @param {string} title
 * @param {Exclude<keyof Figures, "Reasons" | "Waits">} key
 * @param {(value: number) => string} format
 * @returns {Required<Column<Partial<Figures>>>}
 */
function figure(title, key, format, optional = false) {
  return {
    title,
    optional,
    numeric: true,
    value: (figures) => figures[key] ?? 0,
    cell: (figures) =>
      figures[key]
        ? format(figures[key])
        : h(
            "span",
            { class: "muted" },
            figures.Requests && figures[key] === 0 && format === percent ? "0%" : "–",
          ),
  };
}

/**
 * Sidecars count no bytes of short calls, so a row without open connections shows none.
 * @type {Required<Column<Partial<Figures>>>}
 */
const BYTES = {
  title: "Bytes",
  numeric: true,
  optional: true,
  value: (figures) => (figures.Open ? (figures.RequestBytes ?? 0) + (figures.ResponseBytes ?? 0) : 0),
  cell: (figures) =>
    figures.Open ? bytes(Number(BYTES.value(figures))) : h("span", { class: "muted" }, "–"),
};

/**
 * @param {string} title
 * @param {keyof Waits} key
 * @param {(value: number) => string} format
 * @returns {Required<Column<Partial<Figures>>>}
 */
function waitFigure(title, key, format) {
  return {
    title,
    optional: true,
    numeric: true,
    value: ({ Waits }) => Waits?.[key] ?? 0,
    cell: ({ Waits }) => (Waits?.[key] ? format(Waits[key]) : h("span", { class: "muted" }, "–")),
  };
}

export const FIGURES = [
  figure("Requests", "RequestsPerSecond", rate),
  figure("Errors", "ErrorRate", percent),
  figure("Given up", "GivenUpRate", percent),
  figure("Refused", "RefusedRate", percent),
  figure("p50", "P50Ms", millis),
  figure("p99", "P99Ms", millis),
  waitFigure("Wait p50", "P50Ms", millis),
  waitFigure("Wait p99", "P99Ms", millis),
  waitFigure("Unanswered", "Open", count),
  waitFigure("Longest wait", "LongestMs", millis),
  figure("Waiting", "Waiting", count, true),
  figure("Open", "Open", count, true),
  BYTES,
  figure("Queued", "Queued", count, true),
  figure("Handed back", "HandedBack", count, true),
  figure("Shed", "Shed", count, true),
  figure("Retries", "Retries", count, true),
  figure("Ejections", "Ejections", count, true),
  figure("Failed mirrors", "FailedMirrors", count, true),
];

/**
 * For `facts` and `stats`. Connections without ended calls have no rate and no latency.
 * @param {Partial<Figures>} figures
 */
export function figurePairs(figures) {
  const isOnlyOpen = figures.Open && !figures.Requests;
  const shown = FIGURES.filter((column) => column.value(figures) || !(column.optional || isOnlyOpen));
  return shown.map((column) => [column.title, column.cell(figures)]);
}

/**
 * The rule behind an edge's state, as a link to its page. That page may differ from a past rule, so such a rule leads
 * to the change that wrote it.
 * @param {Edge} edge
 */
export function ruleLink({ Rule: rule, Source, Destination, Reasons }) {
  const hasHiddenEnd = [Source, Destination].some(isHidden);
  if (!rule && hasHiddenEnd && Reasons.denied)
    return link("intentions", { tab: "list" }, "not visible; see your intentions");
  if (!rule) return hasHiddenEnd && h("span", { class: "muted" }, "not visible");
  const title =
    rule.Kind === "default"
      ? `default policy: ${rule.Action}`
      : `${rule.Kind} ${rule.Name.replace("=>", "→")}`;
  if (moment().at && rule.Kind !== "experiment") {
    const number = rule.Change;
    if (!number) return title;
    const open = async () => (await import("./changes.js")).openChange(number);
    return button(`${title}, as of change ${number}`, open, "link");
  }
  switch (rule.Kind) {
    case "intention":
      return link("intentions", { source: rule.Source, destination: rule.Destination }, title);
    case "default":
      return link("intentions", hasHiddenEnd ? {} : { source: Source, destination: Destination }, title);
    case "experiment":
      return link("service", { name: rule.Destination || Destination, tab: "experiments" }, title);
    default:
      return link("config", { q: rule.Destination || Destination }, title);
  }
}

/** @type {Column<{State: string}>} */
export const STATE_COLUMN = { title: "State", value: rank, cell: stateBadge };

/** @type {Column<Edge>[]} */
export const EDGE_COLUMNS = [
  STATE_COLUMN,
  { title: "Forbidden calls", numeric: true, optional: true, value: (edge) => edge.Forbidden },
  ...FIGURES,
  { title: "Rule", cell: ruleLink },
];
