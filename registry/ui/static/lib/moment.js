/** The time that the user looks at. It is in the URL, every link keeps it, and every page says whether it obeys. */

import { byId, h, redraw } from "./dom.js";
import { clock } from "./format.js";
import { button, notice } from "./widgets.js";

const WINDOWS = ["10s", "30s", "60s", "5m", "15m", "1h"];

/** The query parameters that select the time. Empty values stand for the present and the default window. */
export function moment() {
  const query = new URLSearchParams(location.search);
  return { at: query.get("at")?.trim() ?? "", window: query.get("window")?.trim() ?? "" };
}

/**
 * Gives the time to the links that are drawn already.
 * @param {string} base The start of the UI's own addresses.
 */
export function retimeLinks(base) {
  for (const anchor of document.querySelectorAll("a")) {
    const address = new URL(anchor.href, base);
    if (!address.href.startsWith(base) || address.hash) continue;
    for (const [name, value] of Object.entries(moment())) {
      if (value) address.searchParams.set(name, value);
      else address.searchParams.delete(name);
    }
    anchor.href = address.href;
  }
}

/** The chosen time in milliseconds, or NaN if there is none. */
function chosenTime() {
  const { at } = moment();
  return /^\d+$/.test(at) ? Number(at) * 1000 : Date.parse(at);
}

/**
 * A remark for a present value that may have been another at the chosen time.
 * @param {string} changedAt
 */
export const changedSince = (changedAt) =>
  Date.parse(changedAt) > chosenTime() &&
  h("small", { class: "remark" }, `changed at ${clock(changedAt)}, after the chosen time`);

/**
 * Says above the page which time it shows, if the user has chosen one.
 * @param {import("./router.js").Page} page
 */
export function showMoment(page) {
  const date = new Date(chosenTime());
  if (Number.isNaN(date.getTime())) return redraw(byId("moment"));
  const isToday = date.toDateString() === new Date().toDateString();
  const when = isToday ? clock(date.getTime()) : date.toLocaleString("en-GB");
  const text = page.showsPast
    ? [h("strong", {}, `This page shows ${when}.`), " Values marked “now” are the present ones. "]
    : [
        h("strong", {}, `This page shows the present, not ${when}.`),
        " Only the metrics of calls have a past. ",
      ];

  function leavePast() {
    page.remember({ at: "" });
    return page.refresh();
  }

  redraw(
    byId("moment"),
    notice(page.showsPast ? "info" : "warn", text, button("Leave the past", leavePast, "link")),
  );
}

/**
 * The choice of the window's length.
 * @param {import("./router.js").Page} page
 */
export function windowChoice(page) {
  const options = [...new Set([...WINDOWS, moment().window])].filter(Boolean);
  const element = h(
    "select",
    { "aria-label": "Window" },
    options.map((value) => h("option", { value }, value)),
  );
  element.onchange = () => {
    page.remember({ window: element.value });
    page.refresh();
  };
  /** @param {import("./traffic.js").Coverage} coverage */
  const update = (coverage) => (element.value = moment().window || coverage.Window);
  return { element, update };
}

/**
 * The title of a value that has no past.
 * @param {string} title
 */
export const present = (title) => (moment().at ? `${title} now` : title);

/**
 * The span of an answer, to end a sentence.
 * @param {import("./traffic.js").Coverage} coverage
 */
export const during = ({ Since, Until }) => `between ${clock(Since)} and ${clock(Until)}`;
