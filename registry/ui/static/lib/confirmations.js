/** Shows each change that takes access away on every page, until all who must enforce it have confirmed it. */

import { ApiError, get, send } from "./api.js";
import { byId, h, redraw } from "./dom.js";
import { count, messageOf } from "./format.js";
import { Poll } from "./poll.js";
import { offerOverride } from "./refusals.js";
import { sessionEnd, UNCONFIRMED_NAME } from "./session.js";
import { button, notice, toast } from "./widgets.js";

/** @typedef {Record<string, string[]>} Loss A query of `mesh/enforcement`. */
/** @typedef {{Result: any, Effect: {Confirm: string[], Remains?: string[]}}} Reviewed */
/** @typedef {{id: string, done: string, loss: Loss | Loss[], remaining?: string}} Pending */
/** @typedef {{Kind: string, Name: string, Reason: string, Remedy?: string}} Place */

const EVERY_MS = 2000;
const OTHERS_EVERY_MS = 10_000;
const QUIET_MS = 300; // a healthy mesh confirms sooner, and the page does not jump
const NAMED_MAX = 10;

/** @type {Map<string, {lines: string[], isRefused?: boolean}>} The last answer for each watched change. */
const reports = new Map();
/** @type {string[]} The places that lack anybody's deny. */
let lagging = [];

/**
 * Sends a write that may change access. Returns its result, and the server's word on who must confirm it.
 * The server refuses findings other than those of the preview whose id is in `shown`. A form then offers them.
 * @type {(method: string, route: string, options: import("./api.js").Options, label?: string) => Promise<Reviewed>}
 */
export async function write(method, route, options, label = method === "DELETE" ? "Delete" : "Save") {
  const query = { shown: "none", ...options.query, effect: true };
  const answer = await send(method, route, { ...options, query }).catch(offerOverride(`${label} anyway`));
  return answer?.Effect ? answer : { Result: answer, Effect: { Confirm: ["service=*"] } };
}

/**
 * Shows `done` as a success once all that a write has taken away is confirmed.
 * @param {string} done Such as "Saved web → orders".
 * @param {Reviewed} written
 * @param {string} [doubt] Like the access that remains, it turns the success into a warning.
 */
export function announce(done, { Effect }, doubt) {
  const remaining = [Effect.Remains, doubt].flat().filter(Boolean).join("; ");
  const loss = Effect.Confirm.map(parseQuery);
  const change = { id: `${Date.now()} ${Math.random()}`, done, loss, remaining };
  store([...stored(), change]);
  watch(change);
}

/** @type {(text: string) => Loss} */
function parseQuery(text) {
  const query = new URLSearchParams(text);
  const valuesOf = (/** @type {string} */ name) => query.getAll(name).map((value) => value || "true");
  return Object.fromEntries([...query.keys()].map((name) => [name, valuesOf(name)]));
}

/** Resumes the changes that are unconfirmed after a reload or in another tab, and asks for those of others. */
export function watchUnconfirmed() {
  const resume = () => stored().forEach((change) => reports.has(change.id) || watch(change));
  addEventListener("storage", resume);
  resume();
  async function askForOthers() {
    lagging = await unconfirmed([{ denies: ["true"] }]);
  }
  new Poll(askForOthers, OTHERS_EVERY_MS, sessionEnd, draw).run();
  sessionEnd.addEventListener("abort", draw);
}

/** @returns {Pending[]} */
function stored() {
  return JSON.parse(localStorage.getItem(UNCONFIRMED_NAME) ?? "[]");
}

/** @param {Pending[]} changes */
function store(changes) {
  if (changes.length) localStorage.setItem(UNCONFIRMED_NAME, JSON.stringify(changes));
  else localStorage.removeItem(UNCONFIRMED_NAME);
}

/** @param {Pending} change */
function forget({ id }) {
  store(stored().filter((other) => other.id !== id));
  draw();
}

/** @param {Pending} change */
async function watch(change) {
  reports.set(change.id, { lines: ["Waiting for the confirmations."] });
  setTimeout(draw, QUIET_MS);
  while (stored().some((other) => other.id === change.id)) {
    const report = await ask(change);
    if (!report.lines.length) {
      lagging = []; // it may name the same places
      forget(change);
      if (change.remaining) toast(`${change.done}, but ${change.remaining}.`, "warn");
      else toast(`${change.done}.`);
      break;
    }
    reports.set(change.id, report);
    draw();
    await new Promise((resolve) => setTimeout(resolve, EVERY_MS));
  }
  reports.delete(change.id);
  draw();
}

/** @param {Pending} change */
async function ask(change) {
  try {
    return { lines: await unconfirmed([change.loss].flat()) };
  } catch (error) {
    const isRefused = error instanceof ApiError && error.status >= 400 && error.status < 429;
    return { lines: [`Cannot tell whether it is enforced: ${messageOf(error)}`], isRefused };
  }
}

/** @param {Loss[]} losses */
async function unconfirmed(losses) {
  const answers = await Promise.all(losses.map((query) => get("mesh/enforcement", query)));
  const places = answers.flatMap((answer) => answer.Unconfirmed);
  const lines = places.slice(0, NAMED_MAX).map(describe);
  if (places.length > NAMED_MAX) lines.push(`${count(places.length - NAMED_MAX)} more.`);
  if (answers.some((answer) => answer.HasHidden)) lines.push("Places that your token may not read.");
  return lines;
}

/** @param {Place} place */
function describe({ Kind, Name, Reason, Remedy }) {
  return `The ${Kind} ${Name}: ${Reason}.${Remedy ? ` If it is gone for good: ${Remedy}` : ""}`;
}

/** @type {(done: string, lines: string[], action?: import("./dom.js").Child) => HTMLElement} */
function warning(done, lines, action) {
  const title = h("strong", {}, `${done}, but not confirmed. Access may continue.`);
  return notice(
    "warn",
    title,
    lines.map((line) => h("div", {}, line)),
    action,
  );
}

function draw() {
  const others = new Set(sessionEnd.aborted ? [] : lagging);
  const own = stored().map((change) => {
    const { lines = [], isRefused = false } = reports.get(change.id) ?? {};
    for (const line of lines) others.delete(line);
    return warning(change.done, lines, isRefused && button("Dismiss", () => forget(change), "link"));
  });
  redraw(byId("unconfirmed"), own, others.size > 0 && warning("Intentions have changed", [...others]));
}
