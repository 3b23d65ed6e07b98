/** Plans and past changes of config entries. */

import { get } from "./api.js";
import { announce, write } from "./confirmations.js";
import { dialog, inform } from "./dialog.js";
import { h } from "./dom.js";
import { count, withLocalTimes } from "./format.js";
import { offerOverride } from "./refusals.js";
import { grid } from "./table.js";
import { facts, notice, time, toast } from "./widgets.js";

/** @typedef {{Path: string, Before: unknown, After: unknown}} Field */
/** @typedef {{Kind: string, Name: string, Action: string, Fields?: Field[], Owner?: Omit<Field, "Path">}} Diff */
/**
 * @typedef {object} Forecast
 * @property {{Text: string}[]} Warnings
 * @property {{Text: string, Effect: string}[]} Traffic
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
function forecastView({ Warnings, Traffic, Notes }) {
  return [
    Warnings.map((warning) => notice("warn", warning.Text)),
    h("h3", {}, "Calls of the last hour"),
    Traffic.length
      ? Traffic.map((effect) =>
          effect.Effect === "deny" ? notice("denied", effect.Text) : h("p", {}, effect.Text),
        )
      : h("p", {}, "No call that your token may see is affected."),
    h("small", { class: "muted" }, withLocalTimes(Notes.join(" "))),
  ];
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
    ? dialog(title, "Undo", (_, override) => undo(number, Boolean(override)), body)
    : inform(title, body);
}

/** @type {(number: number, Force: boolean) => Promise<void>} */
async function undo(number, Force) {
  const sent = write("PUT", `mesh/undo/${number}`, { json: { Force } });
  const written = await sent.catch(offerOverride("Undo anyway"));
  const done = written.Result;
  if (done.Kept.length) toast("Certificates were not restored: their old keys are gone.", "warn");
  if (done.Number) announce(`Change ${number} is undone`, written);
  else if (!done.Kept.length) announce("The entries were already restored", written);
}
