/** One node: its addresses, the services that it may run, and its instances and checks. */

import { ApiError, get, path, unless } from "../lib/api.js";
import { LIST_POLL_MS } from "../lib/catalog.js";
import { announce, write } from "../lib/confirmations.js";
import { dialog } from "../lib/dialog.js";
import { h, redraw } from "../lib/dom.js";
import { field, lines } from "../lib/form.js";
import { instanceBadge, watchSick } from "../lib/instances.js";
import { may } from "../lib/rights.js";
import { link } from "../lib/router.js";
import { table } from "../lib/table.js";
import { button, card, code, facts, firstTags, heading, health, tags } from "../lib/widgets.js";
import { severity } from "./nodes.js";

/** @import { Page } from "../lib/router.js" */
/** @typedef {{Status: string, ServiceID: string}} Check */
/** @typedef {{Node: string, Services: string[], ModifyIndex: number}} Machine */

const SICK = 1.5; // the severity of failing calls: between a warning and a critical check

/** @param {Page} page */
export default async function node(page) {
  const name = page.param("name");
  const [about, allowed, instances, checks] = [h("div"), h("div"), instanceTable(), checkTable()];
  page.show(
    heading(name, { parent: link("nodes", {}, "Nodes") }),
    card(null, about),
    allowed,
    card("Instances", instances.element),
    card("Checks", checks.element),
  );
  const sickOn = await watchSick(page);
  await page.poll(async () => {
    const details = await unless([404], get(path`internal/ui/node/${name}`));
    if (!details)
      throw new ApiError(404, `The node "${name}" does not exist, or your token may not read it.`);
    /** @type {{Checks: Check[], Services: {ID: string}[]}} */
    const { Checks, Services } = details;
    checks.update(Checks.sort(worstFirst));
    const rows = Services.map((instance) => ({
      ...instance,
      Status: details.ServiceStatuses[instance.ID],
      calls: sickOn(name).find((sick) => sick.ID === instance.ID),
    }));
    instances.update(rows.sort((a, b) => worstFirst(a, b) || Number(!a.calls) - Number(!b.calls)));
    redraw(
      about,
      facts([
        ["Health", health(Checks.find((check) => !check.ServiceID)?.Status ?? "passing")],
        ["Address", details.Address],
        ["Tagged addresses", pairs(details.TaggedAddresses)],
        ["Metadata", pairs(details.Meta)],
        ["ID", details.ID],
      ]),
    );
  });
  const [mayRead, mayWrite] = await Promise.all([may("operator", "", "read"), may("acl", "", "write")]);
  if (!mayRead) return;
  await page.poll(async () => {
    /** @type {Machine[]} */
    const machines = await get("operator/machines");
    const machine = machines.find(({ Node }) => Node === name);
    if (!machine) return redraw(allowed);
    const action =
      mayWrite &&
      h(
        "div",
        {},
        button("Change the list", () => edit(page, machine)),
      );
    const list = tags(machine.Services) ?? h("p", { class: "muted" }, "None. Each service needs a token.");
    redraw(allowed, card("Services that it may run", list, action));
  }, LIST_POLL_MS);
}

/** @type {(page: Page, machine: Machine) => Promise<boolean>} */
function edit(page, { Node, Services, ModifyIndex: cas }) {
  /** @type {import("../lib/form.js").Submit} */
  const save = async (values, override) => {
    const Add = lines(values.services);
    const json = { Add, Remove: Services.filter((service) => !Add.includes(service)) };
    const written = await write("PUT", path`operator/machine/${Node}`, { query: { cas, ...override }, json });
    const stays = written.Result.WorkingTokens?.length > 0;
    const doubt = stays ? "an instance with a token of its own can register again" : undefined;
    announce(`Saved the list of ${Node}`, written, doubt);
    await page.refresh();
  };
  const hint =
    "One on each line, and KIND/NAME for a gateway. The machine gets their identities without a token.";
  const input = field("Services", "services", { value: Services.join("\n"), rows: 8, api: "Add", hint });
  return dialog(`Services that ${Node} may run`, "Save", save, input);
}

/** @type {(a: {Status: string}, b: {Status: string}) => number} */
const worstFirst = (a, b) => severity(b) - severity(a);

/** @param {Record<string, string>} values */
const pairs = (values) => tags(Object.entries(values).map(([name, value]) => `${name}: ${value}`));

function instanceTable() {
  return table({
    label: "Instances",
    empty: "This node has no instance that your token may read.",
    columns: [
      { title: "ID", value: (instance) => instance.ID },
      {
        title: "Service",
        value: (instance) => instance.Service,
        cell: (instance) =>
          link(
            "service",
            { name: instance.Proxy.DestinationServiceName ?? instance.Service },
            instance.Service,
          ),
      },
      {
        title: "Health",
        value: (instance) => instance.calls?.State ?? instance.Status,
        order: (instance) => -Math.max(severity(instance), instance.calls ? SICK : 0),
        cell: (instance) => instanceBadge(instance.Status, instance.calls),
      },
      { title: "Port", value: (instance) => instance.SocketPath ?? (instance.Port || "") },
      { title: "Tags", cell: (instance) => firstTags(instance.Tags) },
    ],
  });
}

function checkTable() {
  return table({
    label: "Checks",
    empty: "This node has no check that your token may read.",
    columns: [
      {
        title: "Check",
        value: (check) => check.Name,
        cell: (check) => [check.Name, h("div", { class: "muted" }, check.Notes)],
      },
      {
        title: "Status",
        value: (check) => check.Status,
        order: (check) => -severity(check),
        cell: (check) => health(check.Status),
      },
      { title: "Instance", value: (check) => check.ServiceID || "all" },
      { title: "Last output", cell: (check) => check.Output && code(check.Output) },
    ],
  });
}
