/** Live requests. The stream ends when the tab is hidden, because a browser has only six connections. */

import { path, request } from "../../lib/api.js";
import { h, redraw } from "../../lib/dom.js";
import { field, form } from "../../lib/form.js";
import { clock, messageOf, millis, plural } from "../../lib/format.js";
import { table } from "../../lib/table.js";
import { badge, button, card, notice } from "../../lib/widgets.js";
import { GRPC_STATUSES } from "./grpc.js";

/**
 * @typedef {Record<"source" | "destination" | "method" | "path" | "reason" | "sidecar", string> &
 * {time: number, outcome: string, http_status?: number, grpc_status?: number, duration_ms?: number}} Call
 */

const ROWS_MAX = 100;
const BOUNDS = { rate: 20, seconds: 600 };
const DRAW_MS = 500;
/** @type {Record<string, import("../../lib/widgets.js").Tone>} */
const TONES = { ok: "good", client_error: "warn", failed: "bad", given_up: "bad", cancelled: "idle" };

/** @type {import("../../lib/table.js").Column<Call>[]} */
const COLUMNS = [
  { title: "Time", cell: (call) => clock(call.time * 1000) },
  { title: "Outcome", cell: outcome },
  { title: "Status", cell: statusOf },
  { title: "Call", cell: (call) => `${call.source ?? "unknown"} → ${call.destination}` },
  { title: "Request", cell: (call) => h("code", {}, call.method, " ", call.path) },
  {
    title: "Duration",
    numeric: true,
    value: (call) => call.duration_ms ?? 0,
    cell: (call) => millis(call.duration_ms ?? 0),
  },
  { title: "Seen by", cell: (call) => call.sidecar },
];

/** @param {import("../service.js").Tab} tab */
export default async function tap({ page, name, body }) {
  const list = table({
    label: "Requests",
    columns: COLUMNS,
    empty: `The newest ${ROWS_MAX} requests appear here while the tap runs.`,
  });
  const status = h("span", { role: "status", class: "muted" });
  const skipped = h("span", { class: "muted" });
  const remarks = h("div", { class: "stack", role: "alert" });
  const stopButton = button("Stop", () => stop("Stopped."));
  let stream = new AbortController();
  /** @type {Call[]} */
  let calls = [];
  let lost = 0;

  /** @param {string} why */
  function stop(why) {
    stream.abort();
    stopButton.disabled = true;
    redraw(status, why);
  }

  /** @param {import("../../lib/form.js").Values} filters */
  async function start(filters) {
    stop("");
    redraw(remarks);
    page.remember(filters);
    stream = new AbortController();
    const signal = AbortSignal.any([stream.signal, page.signal]);
    document.addEventListener("visibilitychange", () => stop("Stopped, because the tab was hidden."), {
      signal,
    });
    const response = await request("GET", path`mesh/tap/${name}`, {
      query: { ...filters, ...BOUNDS },
      signal,
    });
    [calls, lost, stopButton.disabled] = [[], 0, false];
    follow(response)
      .then(
        () => "The tap has stopped.",
        (error) => `The tap broke off: ${messageOf(error)}`,
      )
      .then((why) => signal.aborted || stop(why));
  }

  /** @param {Response} response */
  async function follow(response) {
    for await (const line of jsonLines(response)) {
      if (!line.tap) calls = [line, ...calls].slice(0, ROWS_MAX);
      else if (line.tap.lost) lost += line.tap.lost;
      else if (line.tap.note) remarks.append(notice("warn", line.tap.note));
      else if (line.tap.sidecars) redraw(status, `Listening to ${plural(line.tap.sidecars, "sidecar")}.`);
      else redraw(status, `No sidecar of ${name} is connected, so no request can appear.`);
    }
  }

  const controls = form(
    "Start tap",
    start,
    h(
      "div",
      { class: "fields" },
      field("Direction", "direction", { value: page.param("direction"), options: ["inbound", "outbound"] }),
      field("Caller", "source", { value: page.param("source") }),
      field("Path prefix", "path", { value: page.param("path") }),
      field("Status", "status", { value: page.param("status"), placeholder: "5xx, 403, UNAVAILABLE" }),
    ),
  );
  stopButton.disabled = true;
  controls.lastElementChild?.append(stopButton, status, skipped);
  body.append(card(null, controls), remarks, list.element);
  await page.poll(() => {
    list.update(calls);
    redraw(skipped, lost > 0 && `${plural(lost, "request")} not shown.`);
  }, DRAW_MS);
}

/** @param {Response} response */
async function* jsonLines(response) {
  if (!response.body) return;
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    const lines = (rest + chunk.value).split("\n");
    rest = lines.pop() ?? "";
    yield* lines.filter(Boolean).map((line) => JSON.parse(line));
  }
}

/** @param {Call} call */
function outcome({ outcome: word, reason }) {
  if (reason === "denied") return badge("denied", reason);
  return badge(TONES[word] ?? "idle", word.replace("_", " "));
}

/** @param {Call} call */
function statusOf({ http_status: http, grpc_status: grpc, reason }) {
  return (
    [grpc === undefined ? http : `gRPC ${GRPC_STATUSES[grpc] ?? grpc}`, reason].filter(Boolean).join(" ") ||
    "none"
  );
}
