/** Config entries: the list, and with `?kind=&name=` the editor. `?kind=` alone starts a new entry. */

import { ApiError, get, path, send } from "../lib/api.js";
import { confirm, dialog } from "../lib/dialog.js";
import { h, redraw } from "../lib/dom.js";
import { field, form, valuesOf } from "../lib/form.js";
import { messageOf } from "../lib/format.js";
import { go, link } from "../lib/router.js";
import { table } from "../lib/table.js";
import { button, card, code, heading, notice, toast } from "../lib/widgets.js";

/** @import { Page } from "../lib/router.js" */
/** @typedef {{Kind: string, OnlyName: string, MayCreate: boolean, Entries: {Name: string, MayWrite: boolean}[]}} Kind */
/** @typedef {{Kind: string, Name: string}} Entry */
/** @typedef {{Type: string, Status: string, Reason: string, Message: string}} Condition */

const CHANGED = "Someone changed this entry after you opened it. Reload the page to see the new version.";

/** @returns {Promise<Kind[]>} */
const readKinds = () => get("internal/ui/config-names");

/** @param {Page} page */
export default async function config(page) {
  if (!page.param("kind")) return showList(page);
  const kind = (await readKinds()).find((it) => it.Kind === page.param("kind"));
  if (!kind) throw new ApiError(404, "No config entry has this kind.");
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
      { title: "Name", value: (it) => it.name, cell: (it) => link("config", it, it.name) },
      { title: "Kind", value: (it) => it.kind },
    ],
  });
  page.show(
    heading("Config entries", { about: "The rules for routing, resilience and gateways.", actions }),
    list.element,
  );
  await page.poll(async () => {
    const kinds = await readKinds();
    const options = kinds.filter((it) => it.MayCreate).map((it) => it.Kind);
    const choose = () =>
      dialog(
        "New entry",
        "Continue",
        (query) => go("config", query),
        field("Kind", "kind", { options, value: "service-defaults" }),
      );
    redraw(actions, options.length > 0 && button("New entry", choose, "primary"));
    list.update(kinds.flatMap(({ Kind, Entries }) => Entries.map((it) => ({ kind: Kind, name: it.Name }))));
  });
}

/** @type {(page: Page, kind: Kind) => void} */
function showNew(page, { Kind, OnlyName, MayCreate }) {
  if (!MayCreate) throw new ApiError(403, `Your token may not write ${Kind} entries.`);
  const body = editor({ Kind, Name: OnlyName }, 0);
  page.show(heading(`New ${Kind}`, { parent: link("config", {}, "Config entries") }), card(null, body));
}

/** @type {(page: Page, kind: Kind) => Promise<void>} */
async function showEntry(page, kind) {
  const { ModifyIndex, Status, ...entry } = await get(path`config/${kind.Kind}/${page.param("name")}`);
  delete entry.CreateIndex;
  const mayWrite = kind.Entries.some((it) => it.Name === entry.Name && it.MayWrite);
  const actions = mayWrite && button("Delete", () => remove(entry, ModifyIndex), "danger");
  page.show(
    heading(entry.Name, { about: entry.Kind, parent: link("config", {}, "Config entries"), actions }),
    Status?.Conditions?.map(condition),
    card(null, mayWrite ? editor(entry, ModifyIndex) : code(JSON.stringify(entry, null, 2))),
  );
}

/** @param {Condition} it */
const condition = (it) => notice("info", `${it.Type}: ${it.Status}. ${it.Message || it.Reason}`);

/**
 * @param {Entry} entry
 * @param {number} cas The entry's ModifyIndex, or 0 for a new entry.
 */
function editor(entry, cas) {
  const verdict = h("div", { role: "status" });
  const element = form(
    "Save",
    save,
    field("Entry as JSON", "body", { value: JSON.stringify(entry, null, 2), rows: 20 }),
    verdict,
  );
  element.lastElementChild?.append(button("Validate", showVerdict));
  element.oninput = () => redraw(verdict);

  /** @returns {Promise<Entry>} The kind and the name, as the server reads them. */
  async function validate(body = valuesOf(element).body) {
    const parsed = await send("POST", "internal/ui/config-validate", { body });
    if (cas && (parsed.Kind !== entry.Kind || parsed.Name !== entry.Name))
      throw new Error("Kind and Name cannot change. Create a new entry instead.");
    return parsed;
  }

  async function showVerdict() {
    try {
      await validate();
      redraw(verdict, notice("good", "The entry is valid. It is not saved yet."));
    } catch (error) {
      redraw(verdict, notice("bad", messageOf(error)));
    }
  }

  /** @param {Record<string, string>} values */
  async function save({ body }) {
    redraw(verdict);
    const parsed = await validate(body);
    if (!(await send("PUT", "config", { query: { cas }, body })))
      throw new Error(cas ? CHANGED : "This entry exists already.");
    go("config", { kind: parsed.Kind, name: parsed.Name });
    toast(`Saved ${parsed.Kind} ${parsed.Name}.`);
  }

  return element;
}

/** @type {(entry: Entry, cas: number) => Promise<boolean>} */
function remove({ Kind, Name }, cas) {
  return confirm(
    "Delete entry",
    `The sidecars stop applying ${Kind} ${Name} at once.`,
    "Delete",
    async () => {
      if (!(await send("DELETE", path`config/${Kind}/${Name}`, { query: { cas } }))) throw new Error(CHANGED);
      go("config");
    },
  );
}
