/** Charts of the last hour's requests, failures and latency, with a slider to select a moment. */

import { get, unless } from "./api.js";
import { h, redraw, stateful, svg } from "./dom.js";
import { clock, count, duration, millis, percent, plural, rate } from "./format.js";
import { isPartial } from "./hidden.js";
import { markButtons } from "./marks.js";

/** @import { Coverage } from "./traffic.js" */

/** @typedef {"Requests" | "Errors" | "GivenUp" | "Refused" | "P99Ms" | "Open" | "Waiting" | "Ejections"} Figure */
/** @typedef {Record<Figure, number> & {Time: string, Incomplete: boolean}} Point */
/** @typedef {Point & {start: number, end: number, perSecond: number}} Step Times are Unix seconds. */
/**
 * @typedef {object} Series
 * @property {string} title
 * @property {string} tone
 * @property {(step: Step) => number | null} value Null if the step has no value.
 * @property {(value: number) => string} format
 * @property {number} scale The y-axis reaches at least this value, so that small values look small.
 * @property {(step: Step) => boolean} [isNeeded] If given, the chart shows only if some step needs it.
 */

const STEP_S = 10;
const HOUR_S = 3600;
const HEIGHT = 100;

/** @type {Series[]} */
const SERIES = [
  {
    title: "Requests",
    tone: "info",
    value: (step) => (step.Incomplete ? null : step.perSecond),
    format: rate,
    scale: 1,
  },
  {
    title: "Failures",
    tone: "bad",
    value: (step) => (step.Requests ? (step.Errors + step.GivenUp) / step.Requests : null),
    format: percent,
    scale: 0.05,
  },
  {
    title: "Refused",
    tone: "denied",
    value: (step) => (step.Requests ? step.Refused / step.Requests : null),
    format: percent,
    scale: 0.05,
    isNeeded: (step) => step.Refused > 0,
  },
  { title: "p99", tone: "idle", value: (step) => step.P99Ms || null, format: millis, scale: 1 },
  {
    title: "Open",
    tone: "info",
    value: (step) => step.Open,
    format: count,
    scale: 1,
    isNeeded: (step) => !step.Requests && step.Open > 0,
  },
  {
    title: "Waiting",
    tone: "warn",
    value: (step) => step.Waiting,
    format: count,
    scale: 1,
    isNeeded: (step) => !step.Requests && step.Waiting > 0,
  },
];

/** @param {string | null} moment */
const unixSeconds = (moment) => (moment ? Date.parse(moment) / 1000 : 0);

/** @param {string} at As in the URL: empty, Unix seconds, or RFC 3339. */
const toUnix = (at) => (/^\d*$/.test(at) ? at : String(unixSeconds(at)));

/** @param {(at: string) => unknown} pick Gets the chosen moment in Unix seconds, or "" for the present. */
export function historyChart(pick) {
  const rows = h("div", { class: "series" });
  const axis = h("small", { class: "axis muted" });
  const events = h("div", { class: "marks", role: "group", "aria-label": "Events" });
  /** @type {import("./marks.js").Mark[]} */
  let marks = [];
  const slider = h("input", { type: "range", step: STEP_S, "aria-label": "Time" });
  slider.oninput = () => pick(slider.value === slider.max ? "" : slider.value);
  /** @type {Step[] | null} */
  let steps = null;
  let [since, until, loaded, subject, chosen] = [0, 0, "", "", ""];

  /** @param {MouseEvent} event */
  function momentAt({ x, currentTarget }) {
    const { left, width } = /** @type {Element} */ (currentTarget).getBoundingClientRect();
    return Math.round(since + ((x - left) / width) * (until - since));
  }

  /** @param {number} at */
  function moveTo(at) {
    slider.value = String(at);
    slider.dispatchEvent(new Event("input"));
  }

  /** @param {string} service */
  async function load(service) {
    const history = await unless([403, 404], get("mesh/history", { service }));
    steps = stepsOf(history);
    const ejections = (steps ?? [])
      .filter((step) => step.Ejections)
      .map((step) => ({ Time: step.Time, Kind: "ejection", Text: plural(step.Ejections, "ejection") }));
    marks = [...(history?.Marks ?? []), ...ejections];
  }

  function drawMarks() {
    redraw(events, until > 0 && markButtons(marks, [since, until], events.clientWidth, moveTo));
    // `redraw` copies attributes, and the page's policy forbids a style attribute.
    for (const markButton of events.querySelectorAll("button"))
      markButton.style.left = markButton.dataset.left ?? "";
  }

  new ResizeObserver(drawMarks).observe(events); // it has no width until the page shows it

  /** @param {number} [hovered] */
  function draw(hovered) {
    const at = hovered ?? Number(chosen || until);
    const step = steps?.find(
      (candidate) => candidate.start <= at && at < candidate.end + Number(candidate.end >= until - 1),
    );
    const shown = steps ?? [];
    const series = SERIES.filter(({ isNeeded }) => !isNeeded || shown.some(isNeeded));
    const values = series.map((measure) => reading(measure, step));
    const pointer = {
      onpointermove: (/** @type {MouseEvent} */ event) => draw(momentAt(event)),
      onpointerleave: () => draw(),
      onclick: (/** @type {MouseEvent} */ event) => moveTo(momentAt(event)),
    };
    const cursor = at < until && svg("path", { class: "cursor", d: `M${at - since} 0V${HEIGHT}` });
    redraw(
      rows,
      steps &&
        series.map((measure, row) => [
          h("span", { class: "muted" }, measure.title),
          h("strong", { class: "numeric" }, values[row]),
          plot(measure, shown, [since, until], pointer, cursor),
        ]),
    );
    redraw(
      axis,
      h("span", {}, until > 0 && clock(since * 1000)),
      h(
        "span",
        {},
        at < until ? `${subject} at ${clock(at * 1000)}` : caption(subject, steps, until - since),
      ),
      h("span", {}, until > 0 && clock(until * 1000)),
    );
    const spoken = step
      ? series.map((measure, row) => `${measure.title} ${values[row]}`).join(", ")
      : "no metrics";
    if (!hovered) slider.ariaValueText = `${chosen ? clock(at * 1000) : "Live"}: ${spoken}`;
  }

  /**
   * Asks the leader only when its history has grown.
   * @param {Coverage} coverage
   * @param {string} service Empty for all calls.
   * @param {() => string} at
   */
  async function update(coverage, service, at) {
    const { HistorySince, HistoryUntil } = coverage;
    const wanted = `${service} ${HistoryUntil}`;
    if (wanted !== loaded) await load(service);
    [since, until, loaded, chosen] = [
      unixSeconds(HistorySince),
      unixSeconds(HistoryUntil),
      wanted,
      toUnix(at()),
    ];
    const whole = isPartial(coverage) ? "Calls of visible services" : "All calls";
    subject = service ? `Calls to ${service}` : whole;
    slider.disabled = !until;
    slider.min = String(since);
    slider.max = String(since + Math.round((until - since) / STEP_S) * STEP_S);
    slider.value = chosen || slider.max;
    const isHovered = rows.querySelector("svg:hover");
    if (!isHovered || chosen) draw();
    drawMarks();
  }

  return { element: stateful(h("div", { class: "history" }, rows, events, slider, axis)), update };
}

/**
 * @param {{StepSeconds: number, Points: Point[]} | null} history Null if the leader returned no history.
 * @returns {Step[] | null}
 */
function stepsOf(history) {
  if (!history) return null;
  const { StepSeconds: length, Points: points } = history;
  return points.map((sample, at) => {
    const [start, next] = [sample, points[at + 1]].map((point) => unixSeconds(point?.Time));
    const end = next && next - start < 1.5 * length ? next : start + length;
    return { ...sample, start, end, perSecond: sample.Requests / length };
  });
}

/**
 * @param {Series} series
 * @param {Step | undefined} step
 */
function reading(series, step) {
  const value = step ? series.value(step) : null;
  return value === null ? "–" : series.format(value);
}

/**
 * @param {string} subject
 * @param {Step[] | null} steps
 * @param {number} seconds
 */
function caption(subject, steps, seconds) {
  if (!steps) return "";
  if (!steps.length) return "The leader has no history yet";
  const span = seconds < HOUR_S - 60 ? duration(seconds) : "hour";
  const hasGaps = runs(steps).length > 1 || steps.some((step) => step.Incomplete);
  return `${subject} in the last ${span}${hasGaps ? "; reports are missing for shaded times" : ""}`;
}

/**
 * Splits steps at each gap.
 * @param {Step[]} steps
 */
function runs(steps) {
  /** @type {Step[][]} */
  const groups = [];
  for (const [at, step] of steps.entries()) {
    if (steps[at - 1]?.end === step.start) groups[groups.length - 1].push(step);
    else groups.push([step]);
  }
  return groups;
}

/**
 * Draws each step as a horizontal line, and leaves a gap for a step without a value.
 * @param {Series} series
 * @param {Step[]} steps
 * @param {number[]} span
 * @param {import("./dom.js").Attributes} pointer
 * @param {import("./dom.js").Child} cursor
 */
function plot({ title, tone, value, format, scale }, steps, [since, until], pointer, cursor) {
  const measured = steps.filter((step) => value(step) !== null);
  const level = (/** @type {Step} */ step) => value(step) ?? 0;
  const peak = measured.reduce((a, b) => (level(b) > level(a) ? b : a), measured[0]);
  const top = Math.max(scale, peak ? level(peak) : 0);
  const y = (/** @type {Step} */ step) => (HEIGHT * (1 - (0.9 * level(step)) / top)).toFixed(1);
  const curves = runs(measured).map((run) => {
    const line = `M${run[0].start - since} ${y(run[0])}${run.map((step) => `V${y(step)}H${step.end - since}`).join("")}`;
    return [
      svg("path", { class: "area", d: `${line}V${HEIGHT}H${run[0].start - since}Z` }),
      svg("path", { class: "curve", d: line }),
    ];
  });
  const complete = runs(steps.filter((step) => !step.Incomplete));
  const ends = [since, ...complete.flatMap((run) => [run[0].start, run[run.length - 1].end]), until];
  const gaps = ends.map((start, at) => {
    const width = at % 2 ? 0 : ends[at + 1] - start;
    return width > STEP_S / 2 && svg("rect", { class: "gap", x: start - since, width, height: HEIGHT });
  });
  const highest = peak && level(peak) > 0 && format(level(peak));
  const label = `${title}: ${highest ? `at most ${highest}, at ${clock(peak.Time)}` : complete.length ? "none" : "unknown"}`;
  const frame = { viewBox: `0 0 ${until - since || 1} ${HEIGHT}`, preserveAspectRatio: "none" };
  return [
    svg("svg", { class: tone, role: "img", "aria-label": label, ...frame, ...pointer }, gaps, curves, cursor),
    h("small", { class: "muted numeric", "aria-hidden": "true" }, highest && `max ${highest}`),
  ];
}
