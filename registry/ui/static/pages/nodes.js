/** The nodes of the catalog, the unhealthy ones first. */

import { get } from "../lib/api.js";
import { plural } from "../lib/format.js";
import { absent } from "../lib/hidden.js";
import { watchSick } from "../lib/instances.js";
import { link } from "../lib/router.js";
import { table } from "../lib/table.js";
import { badge, heading, health } from "../lib/widgets.js";

/** @import { Page } from "../lib/router.js" */
/** @typedef {{Total: number, Passing: number, Critical: number}} Counts */
/** @typedef {{Node: string, Address: string, Status: string, Instances: Counts}} Summary */

const SEVERITY = ["passing", "warning", "critical"];

/** @param {Page} page */
export default async function nodes(page) {
  /** @type {Summary[]} */
  let rows = [];
  const list = table({
    label: "Nodes",
    empty: "Your token may read no node. It needs node:read.",
    search: page,
    columns: [
      {
        title: "Name",
        value: (node) => node.Node,
        cell: (node) => link("node", { name: node.Node }, node.Node),
      },
      {
        title: "Health",
        value: (node) => node.Status,
        order: (node) => -severity(node),
        cell: (node) => health(node.Status),
      },
      { title: "Address", value: (node) => node.Address },
      {
        title: "Instances",
        value: failing,
        order: (node) => -failing(node),
        cell: (node) => (node.Instances.Total ? instances(node.Instances) : absent(rows, "none")),
      },
    ],
  });
  page.show(heading("Nodes", { about: "The machines of this datacenter." }), list.element);
  const sickOn = await watchSick(page);
  await page.poll(async () => {
    rows = await get("internal/ui/node-summaries");
    for (const row of rows) row.Instances.Passing -= sickOn(row.Node).length;
    list.update(rows.sort((a, b) => severity(b) - severity(a) || failing(b) - failing(a)));
  });
}

/** @param {{Status: string}} row A node or a check. */
export const severity = (row) => SEVERITY.indexOf(row.Status);

/** @param {Summary} row */
const failing = (row) => row.Instances.Total - row.Instances.Passing;

/** @param {Counts} counts */
function instances({ Total, Passing, Critical }) {
  const tone = Critical ? "bad" : Passing < Total ? "warn" : "good";
  return badge(tone, `${Passing} of ${plural(Total, "instance")} healthy`);
}
