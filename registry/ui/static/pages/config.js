/** Config entries: the list, and with `?kind=&name=` the editor. `?kind=` alone starts a new entry. */

import { ApiError, get, path, send, unless } from "../lib/api.js";
import { askToDelete, ownerNotice, planView } from "../lib/changes.js";
import { announce, write } from "../lib/confirmations.js";
import { dialog } from "../lib/dialog.js";
import { h, redraw } from "../lib/dom.js";
import { field, form, valuesOf } from "../lib/form.js";
import { go, link } from "../lib/router.js";
import { table } from "../lib/table.js";
import { button, card, code, heading, notice } from "../lib/widgets.js";
import { historyCard, isUndoByWatch, recentChanges, watchNotice } from "./config/history.js";

/** @import { Page } from "../lib/router.js" */
/** @typedef {{Kind: string, OnlyName: string, MayCreate: boolean, Entries: {Name: string, MayWrite: boolean}[], Deleted: string[]}} Kind */
/** @typedef {{Kind: string, Name: string}} Entry */
/** @typedef {{Type: string, Status: string, Reason: string, Message: string}} Condition */
/** @typedef {{Text: string, Since: number}} Source */
/** @typedef {{number: number, entry: any, source: any, mayWrite: boolean}} Version A deleted entry has nulls. */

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
  const recent = h("div");
  const list = table({
    label: "Config entries",
    empty: "There is no config entry that your token may read.",
    search: page,
    columns: [
      {
        title: "Name",
        value: (row) => row.name,
        cell: ({ kind, name }) => link("config", { kind, name }, name),
      },
      { title: "Kind", value: (row) => row.kind },
      { title: "State", optional: true, value: (row) => row.state },
    ],
  });
  page.show(
    heading("Config entries", { about: "The rules for routing, resilience and gateways.", actions }),
    list.element,
    recent,
  );
  await page.poll(async () => {
    const [kinds, changes] = await Promise.all([readKinds(), recentChanges()]);
    redraw(recent, historyCard(page, "Recent changes", changes));
    const options = kinds.filter((kind) => kind.MayCreate).map((kind) => kind.Kind);
    const choose = () =>
      dialog(
        "New entry",
        "Continue",
        (query) => go("config", query),
        field("Kind", "kind", { options, value: "service-defaults" }),
      );
    redraw(actions, options.length > 0 && button("New entry", choose, "primary"));
    list.update([
      ...kinds.flatMap(({ Kind, Entries }) => Entries.map((entry) => ({ kind: Kind, name: entry.Name }))),
      ...kinds.flatMap(({ Kind, Deleted }) =>
        Deleted.map((name) => ({ kind: Kind, name, state: "deleted" })),
      ),
    ]);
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
async function showEntry(page, { Kind }) {
  const name = page.param("name");
  const body = h("div", { class: "stack" });
  /** @type {Version | undefined} */
  let stored;
  /** @type {{from: Version, form: HTMLFormElement} | undefined} */
  let draft;

  /** Why the entry cannot be deleted. A change of any other entry may alter that. */
  let refusal = { asOf: -1, text: "" };

  async function deleteRefusal() {
    const asOf = (await get("mesh/changes", { limit: 1 }))[0]?.Number ?? 0;
    if (refusal.asOf !== asOf) {
      const answer = await unless(
        [404],
        get(path`internal/ui/config-text/${Kind}/${name}`, { deletion: true }),
      );
      refusal = { asOf, text: answer?.DeleteRefusal ?? "" };
    }
    return refusal.text;
  }

  /**
   * The editor follows the stored entry, unless the user has typed in it.
   * @param {Version} latest
   */
  function editorFor(latest) {
    const isEdited = draft && valuesOf(draft.form).body !== draft.from.source.Text;
    if (!draft || (draft.from !== latest && !isEdited))
      draft = { from: latest, form: editor(latest.source, latest.entry) };
    const discard = button("Discard my edit", () => go("config", { kind: Kind, name }), "link");
    return [
      draft.from !== latest && notice("warn", "The entry has changed since you began to edit. ", discard),
      draft.form,
    ];
  }

  await page.poll(async () => {
    const changes = await recentChanges(Kind, name);
    const number = changes[0]?.Number ?? stored?.number ?? 0; // the history forgets old changes
    if (stored?.number !== number) stored = await readVersion(Kind, name, number);
    const { entry, source, mayWrite } = stored;
    const exists = entry && source;
    if (!exists && !changes.length) throw new ApiError(404, `There is no ${Kind} named ${name}.`);
    const whyKept = mayWrite && (await deleteRefusal());
    const actions = mayWrite && !whyKept && button("Delete", () => remove(page, entry, number), "danger");
    redraw(
      body,
      heading(name, { about: Kind, parent: link("config", {}, "Config entries"), actions }),
      h(
        "div",
        { class: "stack", role: "status", "data-key": "notices" },
        watchNotice(changes),
        !exists &&
          notice(
            "info",
            "This entry is deleted.",
            !isUndoByWatch(changes) && " Undo its last change to restore it.",
          ),
        entry?.Status?.Conditions?.map(condition),
        ownerNotice(source?.Owner),
      ),
      exists && card(null, mayWrite ? editorFor(stored) : code(source.Text)),
      whyKept && h("p", { class: "muted" }, `It cannot be deleted while others depend on it: ${whyKept}`),
      historyCard(page, "History", changes),
    );
  });
  page.show(body);
}

/** @type {(kind: string, name: string, number: number) => Promise<Version>} */
async function readVersion(kind, name, number) {
  const [entry, source, kinds] = await Promise.all([
    unless([404], get(path`config/${kind}/${name}`)),
    unless([404], get(path`internal/ui/config-text/${kind}/${name}`)),
    readKinds(),
  ]);
  const names = kinds.find((candidate) => candidate.Kind === kind)?.Entries ?? [];
  const mayWrite = Boolean(entry) && names.some((listed) => listed.Name === name && listed.MayWrite);
  return { number, entry, source, mayWrite };
}

/** @param {Condition} state */
const condition = (state) =>
  notice("info", `${state.Type}: ${state.Status}. ${state.Message || state.Reason}`);

/**
 * @param {Source} source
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

    /** @type {import("../lib/form.js").Submit} */
    const save = async ({ note, watch }, override) => {
      const written = await write("PUT", "mesh/apply", {
        query: { note, shown: plan.Preview?.ID, ...override },
        json: { ...json, Watch: watch ? WATCH : "" },
      }).catch(explain);
      go("config", { kind: Kind, name: Name });
      announce(`Saved ${Kind} ${Name}`, written, watch && "its watch may still undo it");
    };

    const guard = field(`Undo if calls fail or are denied within ${WATCH}`, "watch", { type: "checkbox" });
    await dialog(`Plan for ${Kind} ${Name}`, "Save", save, planView(plan), field("Note", "note"), guard);
  }

  return form(
    "Show plan",
    review,
    field("Entry as HCL or JSON", "body", { value: Text, rows: 20, required: true, class: "draft" }),
  );
}

/** @type {(error: unknown) => never} */
function explain(error) {
  throw error instanceof ApiError && error.status === 409 ? new Error(CHANGED) : error;
}

/** @type {(page: Page, entry: Entry & {ModifyIndex: number}, change: number) => Promise<boolean>} */
function remove(page, { Kind, Name, ModifyIndex: cas }, change) {
  const text = `The sidecars stop applying it${change ? `, as change ${change} left it` : ""}. Its history can restore it.`;
  return askToDelete(`${Kind} ${Name}`, { kind: Kind, name: Name }, text, async (accepted) => {
    const written = await write("DELETE", path`config/${Kind}/${Name}`, { query: { cas, ...accepted } });
    if (!written.Result) throw new Error(CHANGED);
    announce(`Deleted ${Kind} ${Name}`, written);
    await page.refresh();
  });
}
