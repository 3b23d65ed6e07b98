/** Config entries: the list, and with `?kind=&name=` the editor. `?kind=` alone starts a new entry. */

import { ApiError, get, path, send } from "../lib/api.js";
import { openChange, planView } from "../lib/changes.js";
import { announce } from "../lib/confirmations.js";
import { confirm, dialog } from "../lib/dialog.js";
import { h, redraw } from "../lib/dom.js";
import { field, form } from "../lib/form.js";
import { go, link } from "../lib/router.js";
import { grid, table } from "../lib/table.js";
import { button, card, code, heading, notice, time } from "../lib/widgets.js";

/** @import { Page } from "../lib/router.js" */
/** @typedef {{Kind: string, OnlyName: string, MayCreate: boolean, Entries: {Name: string, MayWrite: boolean}[]}} Kind */
/** @typedef {{Kind: string, Name: string}} Entry */
/** @typedef {{Type: string, Status: string, Reason: string, Message: string}} Condition */
/** @typedef {{Number: number, Time: string, Actor: string, Note: string}} Change */

const WATCH = "2m";
const CHANGED = "Someone changed this entry after you opened it. Reload the page to see the new version.";

/** @returns {Promise<Kind[]>} */
const readKinds = () => get("internal/ui/config-names");

/** @param {Page} page */
export default async function config(page) {
  if (!page.param("kind")) return showList(page);
  const kind = (await readKinds()).find((candidate) => candidate.Kind === page.param("kind"));
  if (!kind) throw new ApiError(404, "Unknown kind of config entry.");
  return page.param("name") ? showEntry(page, kind) : showNew(page, kind);
}

/** @param {Page} page */
async function showList(page) {
  const actions = h("div");
  const list = table({
    label: "Config entries",
    empty: "There is no config entry that your token may read.",
    search: page,
    columns: [
      { title: "Name", value: (entry) => entry.name, cell: (entry) => link("config", entry, entry.name) },
      { title: "Kind", value: (entry) => entry.kind },
    ],
  });
  page.show(
    heading("Config entries", { about: "The rules for routing, resilience and gateways.", actions }),
    list.element,
  );
  await page.poll(async () => {
    const kinds = await readKinds();
    const options = kinds.filter((kind) => kind.MayCreate).map((kind) => kind.Kind);
    const choose = () =>
      dialog(
        "New entry",
        "Continue",
        (query) => go("config", query),
        field("Kind", "kind", { options, value: "service-defaults" }),
      );
    redraw(actions, options.length > 0 && button("New entry", choose, "primary"));
    list.update(
      kinds.flatMap(({ Kind, Entries }) => Entries.map((entry) => ({ kind: Kind, name: entry.Name }))),
    );
  });
}

/** @type {(page: Page, kind: Kind) => Promise<void>} */
async function showNew(page, { Kind, MayCreate }) {
  if (!MayCreate) throw new ApiError(403, `Your token may not write ${Kind} entries.`);
  const about = "Start from this example. Saving shows the plan first.";
  const body = editor(await get(path`internal/ui/config-text/${Kind}`));
  page.show(
    heading(`New ${Kind}`, { about, parent: link("config", {}, "Config entries") }),
    card(null, body),
  );
}

/** @type {(page: Page, kind: Kind) => Promise<void>} */
async function showEntry(page, { Kind, Entries }) {
  const name = page.param("name");
  const [entry, source, changes] = await Promise.all([
    get(path`config/${Kind}/${name}`),
    get(path`internal/ui/config-text/${Kind}/${name}`),
    get("mesh/changes", { kind: Kind, name, limit: 10 }),
  ]);
  const mayWrite = Entries.some((listed) => listed.Name === name && listed.MayWrite);
  const actions = mayWrite && button("Delete", () => remove(entry, entry.ModifyIndex), "danger");
  const open = async (/** @type {number} */ number) => (await openChange(number)) && go("config");
  /** @type {import("../lib/table.js").Column<Change>[]} */
  const columns = [
    {
      title: "Change",
      value: (change) => `${change.Number}`,
      cell: (change) => button(`Change ${change.Number}`, () => open(change.Number)),
    },
    { title: "When", value: (change) => change.Time, cell: (change) => time(change.Time) },
    { title: "By", value: (change) => change.Actor },
    { title: "Note", value: (change) => change.Note },
  ];
  page.show(
    heading(name, { about: Kind, parent: link("config", {}, "Config entries"), actions }),
    entry.Status?.Conditions?.map(condition),
    source.Owner &&
      notice("info", `${source.Owner} applies this entry from files, which must follow an edit.`),
    card(null, mayWrite ? editor(source, entry) : code(source.Text)),
    changes.length > 0 && card("History", grid("History", columns, changes)),
  );
}

/** @param {Condition} state */
const condition = (state) =>
  notice("info", `${state.Type}: ${state.Status}. ${state.Message || state.Reason}`);

/**
 * @param {{Text: string, Since: number}} source
 * @param {Entry} [entry] Absent for a new entry.
 */
function editor({ Text, Since }, entry) {
  /** @param {Record<string, string>} values */
  async function review({ body }) {
    const json = { Entries: [body], Since };
    const plan = await send("POST", "mesh/plan", { json }).catch(explain);
    for (const error of plan.Errors)
      throw new Error(`${error.Line ? `Line ${error.Line}: ` : ""}${error.Text}`);
    const [{ Kind, Name, Action } = { Action: "" }] = plan.Entries;
    if (!entry && Action !== "create") throw new Error("This entry exists already.");
    if (!Action) throw new Error("Nothing has changed.");
    if (entry && (Kind !== entry.Kind || Name !== entry.Name))
      throw new Error("Kind and Name cannot change. Create a new entry instead.");

    /** @param {Record<string, string>} values */
    async function save({ note, watch }) {
      await send("PUT", "mesh/apply", {
        query: { note },
        json: { ...json, Watch: watch ? WATCH : "" },
      }).catch(explain);
      go("config", { kind: Kind, name: Name });
      announce(`Saved ${Kind} ${Name}`, { entry: [`${Kind}/${Name}`] });
    }

    const guard = field(`Undo if calls fail or are denied within ${WATCH}`, "watch", { type: "checkbox" });
    await dialog("Plan", "Save", save, planView(plan), field("Note", "note"), guard);
  }

  return form("Show plan", review, field("Entry as HCL or JSON", "body", { value: Text, rows: 20 }));
}

/** @param {unknown} error */
function explain(error) {
  throw error instanceof ApiError && error.status === 409 ? new Error(CHANGED) : error;
}

/** @type {(entry: Entry, cas: number) => Promise<boolean>} */
function remove({ Kind, Name }, cas) {
  return confirm("Delete entry", `The sidecars stop applying ${Kind} ${Name}.`, "Delete", async () => {
    if (!(await send("DELETE", path`config/${Kind}/${Name}`, { query: { cas } }))) throw new Error(CHANGED);
    announce(`Deleted ${Kind} ${Name}`, { entry: [`${Kind}/${Name}`] });
    go("config");
  });
}
