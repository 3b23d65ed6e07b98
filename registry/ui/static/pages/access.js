/** Access control: a list of tokens, policies or roles, and with `?id=` one of them. */

import { get, path, send, unless } from "../lib/api.js";
import { askToDelete } from "../lib/changes.js";
import { announce, write } from "../lib/confirmations.js";
import { dialog } from "../lib/dialog.js";
import { h, redraw } from "../lib/dom.js";
import { duration } from "../lib/format.js";
import { may } from "../lib/rights.js";
import { go, link, tabs } from "../lib/router.js";
import { handOver } from "../lib/secret.js";
import { table } from "../lib/table.js";
import { button, card, heading, notice } from "../lib/widgets.js";
import { KINDS } from "./access/kinds.js";

/** @import { Page } from "../lib/router.js" */
/** @import { Kind, Row } from "./access/kinds.js" */

const TITLE = "Access control";
const POLL_MS = 15_000; // the server unseals every token for a list
const BUILT_IN = "00000000-0000-0000-0000-00000000000"; // a built-in id without its last digit

/** @param {Page} page */
export default async function access(page) {
  const [{ ACLs }, mayWrite] = await Promise.all([get("ui-session"), may("acl", "", "write")]);
  if (!ACLs) {
    return page.show(
      heading(TITLE),
      notice("info", "Access control is off, so everyone may do everything. Turn it on with weft dev --acl."),
    );
  }
  const sections = tabs(page, { tokens: "Tokens", policies: "Policies", roles: "Roles" });
  const kind = KINDS[sections.current];
  if (page.param("id")) return showOne(page, kind, mayWrite);
  const list = table({
    label: kind.tab,
    empty: `There is no ${kind.noun} yet.`,
    search: page,
    columns: [
      {
        title: "Name",
        value: nameOf,
        cell: (row) => link("access", { tab: kind.tab, id: idOf(row) }, nameOf(row)),
      },
      ...kind.columns,
    ],
  });
  const actions = mayWrite && button(`New ${kind.noun}`, () => create(kind), "primary");
  page.show(
    heading(TITLE, { about: "Who may read and change what in this cluster.", actions }),
    sections.element,
    list.element,
  );
  await page.poll(async () => {
    /** @type {Row[]} */
    const rows = await get(`acl/${kind.tab}`, { imported: true });
    list.update(rows.sort((a, b) => nameOf(a).localeCompare(nameOf(b))));
  }, POLL_MS);
}

/** @type {(row: Row) => string} */
const idOf = (row) => row.AccessorID ?? row.ID;

/** @type {(row: Row) => string} */
const nameOf = (row) =>
  row.Name || row.Login?.Name || row.Login?.Subject || row.Description.trim() || idOf(row);

/** @type {(kind: Kind, id: string) => string} */
const routeOf = (kind, id) => path`acl/${kind.noun}/${id}`;

/** @type {(page: Page, kind: Kind, mayWrite: boolean) => Promise<void>} */
async function showOne(page, kind, mayWrite) {
  const id = page.param("id");
  const isBuiltIn = id.startsWith(BUILT_IN);
  const body = h("div", { class: "stack" });
  await page.poll(async () => {
    const row = await get(routeOf(kind, id));
    const isDeletable = mayWrite && !row.Home && !isBuiltIn;
    const refusal = isDeletable && (await deleteRefusal(kind, idOf(row)));
    const actions = mayWrite &&
      !row.Home && [
        isDeletable && !refusal && button("Delete", () => remove(kind, id), "danger"),
        !(isBuiltIn && kind === KINDS.policies) && button("Edit", () => edit(page, kind, id), "primary"),
      ];
    const parent = link("access", { tab: kind.tab }, `All ${kind.tab}`);
    redraw(
      body,
      heading(nameOf(row), { parent, actions }),
      row.Home && (await homeNotice(row.Home)),
      refusal && notice("info", `It cannot be deleted: ${refusal}`),
      card(null, kind.details(row)),
    );
  }, POLL_MS);
  page.show(body);
}

/** @type {(kind: Kind, id: string) => Promise<string | undefined>} */
async function deleteRefusal(kind, id) {
  const parameter = kind === KINDS.tokens ? "accessor" : kind.noun;
  const answer = await unless([404], get("internal/ui/acl-deletion", { [parameter]: id }));
  return answer?.Refusal;
}

/** @param {string} home */
async function homeNotice(home) {
  /** @type {Row[]} */
  const peers = await get("acl/peers");
  const status = peers.find((peer) => peer.Peer === home);
  const lag = duration(status?.Import?.LagSeconds ?? 0);
  return notice(
    status?.Import?.Synced ? "info" : "warn",
    `Imported from ${home} with a lag of ${lag}. Change it there.`,
  );
}

/** @param {Kind} kind */
async function create(kind) {
  /** @type {Row} */
  let row = {};
  /** @param {Record<string, string>} values */
  const save = async (values) =>
    (row = await send("PUT", `acl/${kind.noun}`, { json: kind.read(values, row) }));
  if (!(await dialog(`New ${kind.noun}`, "Create", save, await kind.fields(row)))) return;
  if (row.SecretID)
    await handOver("Token created", row.SecretID, h("p", {}, "The UI shows this secret only now."));
  go("access", { tab: kind.tab, id: idOf(row) });
}

/** @type {(page: Page, kind: Kind, id: string) => Promise<boolean>} */
async function edit(page, kind, id) {
  const route = routeOf(kind, id);
  const row = await get(route);
  /** @type {import("../lib/form.js").Submit} */
  const save = async (values, override) => {
    const json = { ...row, ...kind.read(values, row) };
    const written = await write("PUT", route, { query: { cas: row.ModifyIndex, ...override }, json });
    announce(`Saved the ${kind.noun} ${nameOf(row)}`, written);
    await page.refresh();
  };
  return dialog(`Edit the ${kind.noun} ${nameOf(row)}`, "Save", save, await kind.fields(row));
}

/** @type {(kind: Kind, id: string) => Promise<boolean>} */
async function remove(kind, id) {
  const row = await get(routeOf(kind, id));
  const what = `the ${kind.noun} ${nameOf(row)}`;
  return askToDelete(
    what,
    { kind: kind.noun, name: idOf(row) },
    "You cannot undo this.",
    async (accepted) => {
      const query = { cas: row.ModifyIndex, ...accepted };
      announce(`Deleted ${what}`, await write("DELETE", routeOf(kind, idOf(row)), { query }));
      go("access", { tab: kind.tab });
    },
  );
}
