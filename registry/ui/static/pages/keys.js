/** The key-value store: `?prefix=` lists a folder, and `?key=` edits one key. */

import { ApiError, get, path, request, send, unless } from "../lib/api.js";
import { askToDelete } from "../lib/changes.js";
import { confirm, dialog } from "../lib/dialog.js";
import { field, form } from "../lib/form.js";
import { plural } from "../lib/format.js";
import { offerOverride } from "../lib/refusals.js";
import { may } from "../lib/rights.js";
import { go, link } from "../lib/router.js";
import { table } from "../lib/table.js";
import { button, card, code, facts, heading, notice, toast } from "../lib/widgets.js";

/** @import { Page } from "../lib/router.js" */
/** @typedef {{Key: string, Value: string | null, Flags: string, Session?: string, ModifyIndex: number}} Entry */

const CHANGED = "Someone changed this key after you opened it. Reload the page to see the new value.";

/** @param {Page} page */
export default function keys(page) {
  return page.param("key") ? showKey(page, page.param("key")) : showFolder(page, page.param("prefix"));
}

/** @type {(page: Page, prefix: string) => Promise<void>} */
async function showFolder(page, prefix) {
  const mayWrite = await may("key", prefix, "write");
  /** @param {string} key A key may have the name of its folder. */
  const entry = (key) =>
    key === prefix ? link("keys", { key }, key) : link("keys", queryOf(key), key.slice(prefix.length));
  const list = table({
    label: "Keys",
    empty: "This folder has no key that your token may read.",
    search: page,
    columns: [{ title: "Name", value: (key) => key.slice(prefix.length), cell: entry }],
  });
  const actions = [
    button("Go to", askForPath),
    mayWrite && prefix && button("Delete folder", () => removeFolder(prefix), "danger"),
    mayWrite && !prefix.startsWith("/") && button("New key", () => create(prefix), "primary"),
  ];
  page.show(heading(prefix || "Keys", { actions, parent: prefix && trail(prefix) }), list.element);
  await page.poll(async () => {
    list.update(await namesIn(prefix));
  });
}

/**
 * `kv/` ignores leading slashes, and takes a missing `a//b` for `a/b`. A transaction takes a prefix as it is.
 * @type {(prefix: string) => Promise<string[]>}
 */
async function namesIn(prefix) {
  if (!`/${prefix}`.match(/\/\.?\//))
    return (await unless([404], get(path`kv/${prefix}`, { keys: true, separator: "/" }))) ?? [];
  /** @type {{Results: {KV: Entry}[] | null}} */
  const { Results } = await send("PUT", "txn", { json: [{ KV: { Verb: "get-tree", Key: prefix } }] });
  const names = Results?.map(({ KV }) => KV.Key.slice(0, KV.Key.indexOf("/", prefix.length) + 1) || KV.Key);
  return [...new Set(names)];
}

/** @type {(page: Page, key: string) => Promise<void>} */
async function showKey(page, key) {
  const [entry, mayWrite] = await Promise.all([read(key), may("key", key, "write")]);
  const bytes = Uint8Array.from(atob(entry.Value ?? ""), (character) => character.charCodeAt(0));
  const text = editableText(bytes);

  /** @param {Record<string, string>} values */
  async function save({ value }) {
    const body = value.replace(/\r?\n/g, text?.includes("\r\n") ? "\r\n" : "\n");
    const query = { cas: entry.ModifyIndex, flags: entry.Flags };
    if (!(await send("PUT", path`kv/${key}`, { query, body }))) throw new Error(CHANGED);
    go("keys", { key });
    toast(`Saved ${key}.`);
  }

  function value() {
    if (text === null)
      return [
        notice(
          "info",
          "An editor would damage this value, so it appears as Base64. Change it with weft kv put.",
        ),
        code(entry.Value ?? ""),
      ];
    return mayWrite
      ? form("Save", save, field("Value", "value", { value: text, rows: 16, class: "draft" }))
      : code(text);
  }

  page.show(
    heading(key, {
      parent: trail(key),
      actions: mayWrite && button("Delete", () => remove(entry), "danger"),
    }),
    card(
      null,
      facts([
        ["Size", plural(bytes.length, "byte")],
        ["Flags", entry.Flags],
        ["Locked by session", entry.Session],
      ]),
      value(),
    ),
  );
}

/** @type {(key: string) => Promise<Entry>} */
async function read(key) {
  if (key.startsWith("/"))
    throw new ApiError(400, `The key "${key}" begins with a slash. Use /v1/txn, or delete its folder.`);
  const response = await unless([404], request("GET", path`kv/${key}`));
  // Flags have 64 bits, and a number would round them.
  const entry = response && JSON.parse((await response.text()).replace(/,"Flags":(\d+)/, ',"Flags":"$1"'))[0];
  if (entry?.Key !== key) throw new ApiError(404, `The key "${key}" does not exist.`);
  return entry;
}

/**
 * Returns null for bytes that a text area cannot keep: binary data, or mixed line endings.
 * @param {Uint8Array} bytes
 */
function editableText(bytes) {
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
    const endings = new Set(text.match(/\r\n|\r|\n/g));
    return text.includes("\0") || endings.size > 1 || endings.has("\r") ? null : text;
  } catch {
    return null;
  }
}

/** @param {string} name */
const queryOf = (name) => (name.endsWith("/") ? { prefix: name } : { key: name });

/** @param {string} name */
const foldersAbove = (name) => [...(name.slice(0, -1).match(/[^/]*\//g) ?? [])];

/** @param {string} name */
function trail(name) {
  const steps = foldersAbove(name).map((folder, n, all) => [
    " › ",
    link("keys", { prefix: all.slice(0, n + 1).join("") }, folder),
  ]);
  return [link("keys", {}, "Keys"), steps];
}

function askForPath() {
  const input = field("Key or folder", "name", { required: true, hint: "A folder ends with a slash." });
  return dialog("Go to", "Go", ({ name }) => go("keys", queryOf(name)), input);
}

/** @param {string} prefix */
function create(prefix) {
  /** @param {Record<string, string>} values */
  async function save({ key, value }) {
    if (!(await send("PUT", path`kv/${key}`, { query: { cas: 0 }, body: value })))
      throw new Error("This key exists already.");
    go("keys", queryOf(key.replace(/^\/+/, "")));
  }
  return dialog(
    "New key",
    "Create",
    save,
    field("Key", "key", { value: prefix, required: true }),
    field("Value", "value", { rows: 10 }),
  );
}

/** @param {Entry} entry */
function remove({ Key, ModifyIndex }) {
  return confirm(`Delete the key ${Key}`, "You cannot undo this.", "Delete", async () => {
    if (!(await send("DELETE", path`kv/${Key}`, { query: { cas: ModifyIndex } }))) throw new Error(CHANGED);
    go("keys", { prefix: foldersAbove(Key).join("") });
  });
}

/** @param {string} prefix */
function removeFolder(prefix) {
  const object = { kind: "keys", name: prefix };
  return askToDelete(`the folder ${prefix}`, object, "You cannot undo this.", async (accepted) => {
    const query = { recurse: true, ...accepted };
    await send("DELETE", path`kv/${prefix}`, { query }).catch(offerOverride("Delete anyway"));
    go("keys", { prefix: foldersAbove(prefix).join("") });
  });
}
