/** Shows each change that takes access away on every page, until all who must enforce it have confirmed it. */

import { ApiError, get, send } from "./api.js";
import { byId, h, redraw } from "./dom.js";
import { count, messageOf } from "./format.js";
import { button, notice, toast } from "./widgets.js";

/** @typedef {Record<string, string[]>} Loss A query of `mesh/enforcement`. */
/** @typedef {{Result: any, Effect: {Confirm: string[]}}} Reviewed */
/** @typedef {{id: string, done: string, loss: Loss | Loss[], remaining?: string}} Pending */
/** @typedef {{Kind: string, Name: string, Reason: string, Remedy?: string}} Place */

// One origin may serve several clusters, each under its own path.
const STORAGE_NAME = `weft-unconfirmed ${new URL("../../", import.meta.url).pathname}`;
const EVERY_MS = 2000;
const QUIET_MS = 300; // a healthy mesh confirms sooner, and the page does not jump
const NAMED_MAX = 10;

/** @type {Map<string, {lines: string[], isRefused?: boolean}>} The last answer for each watched change. */
const reports = new Map();

/**
 * Sends a write that may change access. Returns its result, and the server's word on who must confirm it.
 * @type {(...request: Parameters<typeof send>) => Promise<Reviewed>}
 */
export async function write(method, route, options) {
  const answer = await send(method, route, { ...options, query: { ...options?.query, effect: true } });
  return answer?.Effect ? answer : { Result: answer, Effect: { Confirm: ["service=*"] } };
}

/**
 * Shows `done` as a success once all that a write has taken away is confirmed.
 * @param {string} done Such as "Saved web → orders".
 * @param {Reviewed} written
 * @param {string} [remaining] What is left in doubt, such as access. It turns the success into a warning.
 */
export function announce(done, { Effect }, remaining) {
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

/** Resumes the changes that are unconfirmed after a reload, or in another tab. */
export function watchUnconfirmed() {
  const resume = () => stored().forEach((change) => reports.has(change.id) || watch(change));
  addEventListener("storage", resume);
  resume();
}

/** @returns {Pending[]} */
function stored() {
  return JSON.parse(localStorage.getItem(STORAGE_NAME) ?? "[]");
}

/** @param {Pending[]} changes */
function store(changes) {
  if (changes.length) localStorage.setItem(STORAGE_NAME, JSON.stringify(changes));
  else localStorage.removeItem(STORAGE_NAME);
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
    const answers = await Promise.all([change.loss].flat().map((query) => get("mesh/enforcement", query)));
    const Unconfirmed = answers.flatMap((answer) => answer.Unconfirmed);
    const lines = Unconfirmed.slice(0, NAMED_MAX).map(describe);
    if (Unconfirmed.length > NAMED_MAX) lines.push(`${count(Unconfirmed.length - NAMED_MAX)} more.`);
    if (answers.some((answer) => answer.HasHidden)) lines.push("Places that your token may not read.");
    return { lines };
  } catch (error) {
    const isRefused = error instanceof ApiError && error.status >= 400 && error.status < 429;
    return { lines: [`Cannot tell whether it is enforced: ${messageOf(error)}`], isRefused };
  }
}

/** @param {Place} place */
function describe({ Kind, Name, Reason, Remedy }) {
  return `The ${Kind} ${Name}: ${Reason}.${Remedy ? ` If it is gone for good: ${Remedy}` : ""}`;
}

function draw() {
  const notices = stored().map((change) => {
    const { lines = [], isRefused = false } = reports.get(change.id) ?? {};
    return notice(
      "warn",
      h("strong", {}, `${change.done}, but not confirmed. Access may continue.`),
      lines.map((line) => h("div", {}, line)),
      isRefused && button("Dismiss", () => forget(change), "link"),
    );
  });
  redraw(byId("unconfirmed"), notices);
}
