/** Plans and past changes of config entries. */

import { get } from "./api.js";
import { announce, write } from "./confirmations.js";
import { dialog, inform } from "./dialog.js";
import { h } from "./dom.js";
import { count, withLocalTimes } from "./format.js";
import { grid } from "./table.js";
import { facts, notice, time, toast } from "./widgets.js";

/** @typedef {{Path: string, Before: unknown, After: unknown}} Field */
/** @typedef {{Kind: string, Name: string, Action: string, Fields?: Field[], Owner?: Omit<Field, "Path">}} Diff */
/**
 * @typedef {object} Forecast
 * @property {{Findings: string[], ID: string}} [Preview]
 * @property {{Text: string}[]} [Warnings]
 * @property {{Text: string, Effect: string}[]} [Traffic]
 * @property {string[]} Notes
 */
/** @typedef {Forecast & {Entries: Diff[], Since: number}} Plan */

const ENTRIES_SHOWN = 50;

/** @param {unknown} value */
const shown = (value) => (value === null ? "–" : JSON.stringify(value));

/** @type {import("./table.js").Column<Field>[]} */
const COLUMNS = [
  { title: "Field", value: (field) => field.Path },
  { title: "Before", value: (field) => shown(field.Before) },
  { title: "After", value: (field) => shown(field.After) },
];

/** @param {Diff[]} entries */
function diff(entries) {
  const rest = entries.length - ENTRIES_SHOWN;
  return [
    entries.slice(0, ENTRIES_SHOWN).map(({ Kind, Name, Action, Fields = [], Owner }) => {
      const fields = Owner ? [...Fields, { ...Owner, Path: "(owner)" }] : Fields;
      return h(
        "section",
        { class: "diff" },
        h("h3", {}, `${Kind}/${Name}: ${Action}`),
        fields.length > 0 && grid(`${Kind}/${Name}`, COLUMNS, fields),
      );
    }),
    rest > 0 && h("p", {}, `${count(rest)} more entries; see \`weft config diff\`.`),
  ];
}

/** @param {Plan} plan */
export const planView = (plan) => [diff(plan.Entries), forecastView(plan)];

/** @param {Forecast} forecast */
function forecastView({ Preview, Warnings = [], Traffic, Notes }) {
  const texts = new Set([...(Preview?.Findings ?? []), ...Warnings.map((warning) => warning.Text)]);
  return [
    findingsNotice([...texts]),
    Traffic && h("h3", {}, "Calls of the last hour"),
    Traffic?.map(({ Effect, Text }) => (Effect === "deny" ? notice("denied", Text) : h("p", {}, Text))),
    Traffic?.length === 0 && h("p", {}, "No call that your token may see is affected."),
    h("small", { class: "muted" }, withLocalTimes(Notes.join(" "))),
  ];
}

/** @param {string[]} texts */
export function findingsNotice(texts) {
  const items = texts.map((text) => h("li", {}, text));
  return items.length > 0 && notice("warn", h("strong", {}, "Before you go on"), h("ul", {}, items));
}

/**
 * Shows what the server says of a deletion, and asks. `submit` gets the query that accepts only that.
 * @param {string} what Such as "the policy web".
 * @param {{kind: string, name: string}} object
 * @param {string} text
 * @param {(query: import("./api.js").Query) => unknown} submit
 */
export async function askToDelete(what, object, text, submit) {
  /** @type {Forecast} */
  const forecast = await get("internal/ui/deletion", object);
  const shown = forecast.Preview?.ID ?? "none";
  const body = [h("p", {}, text), forecastView(forecast)];
  return dialog(`Delete ${what}`, "Delete", (_, override) => submit({ shown, ...override }), body);
}

/** @param {string} owner Of the folder that has the entry, or "". */
export function ownerNotice(owner) {
  return (
    owner &&
    notice(
      "warn",
      `${owner} applies this from a folder. Change the file too, or the next apply stops or reverts your edit.`,
    )
  );
}

/**
 * Shows a change of the history, and offers its undo with a plan.
 * @param {number} number
 */
export async function openChange(number) {
  const change = await get(`mesh/change/${number}`, { plan: true });
  const body = [
    facts([
      ["When", time(change.Time)],
      ["By", change.Actor || change.AccessorID],
      ["Note", change.Note],
      ["Undoes", change.Undoes > 0 && `Change ${change.Undoes}`],
      ["Watch", change.Watch && [change.Watch.Outcome, change.Watch.Reason].filter(Boolean).join(": ")],
    ]),
    diff(change.Entries),
    change.UndoPlan && [h("h3", {}, "If you undo it, without a watch"), forecastView(change.UndoPlan)],
    change.UndoRefusal && notice("info", `This change cannot be undone: ${change.UndoRefusal}.`),
  ];
  const title = `Change ${number}`;
  return change.MayUndo && !change.UndoRefusal
    ? dialog(title, "Undo", (_, override) => undo(number, change.UndoPlan.Preview?.ID, override), body)
    : inform(title, body);
}

/** @type {(number: number, shown: string, override?: import("./refusals.js").Override) => Promise<void>} */
async function undo(number, shown, { accept, force } = {}) {
  const options = { query: { shown, accept }, json: { Force: force } };
  const written = await write("PUT", `mesh/undo/${number}`, options, "Undo");
  const done = written.Result;
  if (done.Kept.length) toast("Certificates were not restored: their old keys are gone.", "warn");
  if (done.Number) announce(`Change ${number} is undone`, written);
  else if (!done.Kept.length) announce("The entries were already restored", written);
}
