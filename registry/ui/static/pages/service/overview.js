/** A service's figures, callers, upstreams and instances. */

import { get, path } from "../../lib/api.js";
import { h, redraw } from "../../lib/dom.js";
import { plural } from "../../lib/format.js";
import { link } from "../../lib/router.js";
import { compare, table } from "../../lib/table.js";
import {
  EDGE_COLUMNS,
  figurePairs,
  isSick,
  notes,
  rank,
  serviceLink,
  stateBadge,
  TONES,
} from "../../lib/traffic.js";
import { code, health, notice, stats, tags } from "../../lib/widgets.js";

/** @import { Column } from "../../lib/table.js" */
/** @import { Graph } from "../../lib/traffic.js" */

/** @typedef {{CheckID: string, Name: string, Status: string, Notes: string, Output: string}} Check */
/**
 * @typedef {object} Registration
 * @property {string} ID
 * @property {string} Address
 * @property {number} Port
 * @property {string[] | null} Tags
 * @property {Record<string, string> | null} Meta
 * @property {{DestinationServiceID?: string}} [Proxy]
 */
/** @typedef {{Node: {Node: string, Address: string}, Service: Registration, Checks: Check[]}} Instance */

const STATUSES = ["critical", "warning", "passing"];

/** @type {Column<Instance>[]} */
const INSTANCE_COLUMNS = [
  { title: "Instance", value: (it) => it.Service.ID },
  { title: "Health", value: severity, cell: (it) => health(STATUSES[severity(it)]) },
  {
    title: "Node",
    value: (it) => it.Node.Node,
    cell: ({ Node }) => link("node", { name: Node.Node }, Node.Node),
  },
  { title: "Address", value: address },
  {
    title: "Tags and metadata",
    cell: ({ Service }) =>
      tags([...(Service.Tags ?? []), ...Object.entries(Service.Meta ?? {}).map((it) => it.join("="))]),
  },
  { title: "Checks", cell: checks },
];

/** @param {import("../service.js").Tab} tab */
export default async function overview({ page, name, body, rights }) {
  const callers = edgeTable(
    "Caller",
    "Source",
    `No sidecar reported a call to ${name} in the last 30 seconds.`,
  );
  const upstreams = edgeTable(
    "Upstream",
    "Destination",
    `No sidecar reported a call from ${name} in the last 30 seconds.`,
  );
  const columns = INSTANCE_COLUMNS.filter((it) => rights.local || it.title !== "Node");
  const instances = table({
    label: "Instances",
    columns,
    empty: "No instance is registered on a node that your token may read.",
  });
  const [service, peer] = name.split("@");

  await page.poll(async () => {
    /** @type {[Graph, Instance[], Instance[]]} */
    const [graph, registered, sidecars] = await Promise.all([
      get("mesh/graph", { service: name }),
      get(path`health/service/${service}`, { peer }),
      get(path`health/connect/${service}`, { peer }),
    ]);
    const edges = graph.Edges.sort((a, b) => rank(a) - rank(b));
    const own = graph.Services.find((it) => it.Name === name);
    const rows = withSidecarChecks(registered, sidecars);
    callers.update(edges.filter((it) => it.Destination === name));
    upstreams.update(edges.filter((it) => it.Source === name));
    instances.update(rows.sort((a, b) => severity(a) - severity(b) || compare(a.Service.ID, b.Service.ID)));
    redraw(
      body,
      notes(graph),
      own &&
        stats([
          ["State", stateBadge(own)],
          ["Healthy instances", `${own.Passing} of ${own.Instances}`],
          ...figurePairs(own),
        ]),
      own && isSick(own) && notice(TONES[own.State], own.Why),
      rows.length > 0 &&
        !sidecars.length &&
        !edges.length &&
        notice("info", `${name} has no sidecar that your token may read. Only sidecars measure calls.`),
      h("h2", {}, "Callers"),
      callers.element,
      h("h2", {}, "Upstreams"),
      upstreams.element,
      h("h2", {}, "Instances"),
      instances.element,
    );
  });
}

/**
 * @param {string} title
 * @param {"Source" | "Destination"} side
 * @param {string} empty
 */
function edgeTable(title, side, empty) {
  return table({
    label: `${title}s`,
    empty,
    columns: [{ title, value: (it) => it[side], cell: (it) => serviceLink(it[side]) }, ...EDGE_COLUMNS],
  });
}

/**
 * An instance takes calls only while its sidecar is healthy too.
 * @param {Instance[]} instances
 * @param {Instance[]} sidecars
 */
function withSidecarChecks(instances, sidecars) {
  const byInstance = new Map(
    sidecars.map((it) => [`${it.Node.Node}/${it.Service.Proxy?.DestinationServiceID}`, it.Checks]),
  );
  return instances.map((it) => {
    const all = [...it.Checks, ...(byInstance.get(`${it.Node.Node}/${it.Service.ID}`) ?? [])];
    return { ...it, Checks: [...new Map(all.map((check) => [check.CheckID, check])).values()] };
  });
}

/**
 * The position of the worst check in STATUSES.
 * @param {Instance} instance
 */
function severity({ Checks }) {
  return STATUSES.findIndex((status) => status === "passing" || Checks.some((it) => it.Status === status));
}

/** @param {Instance} instance */
function address({ Node, Service }) {
  const host = Service.Address || Node.Address;
  return `${host.includes(":") ? `[${host}]` : host}:${Service.Port}`;
}

/**
 * Checks that fail are in plain view.
 * @param {Instance} instance
 */
function checks({ Checks }) {
  const { passing, other } = Object.groupBy(Checks, (it) => (it.Status === "passing" ? "passing" : "other"));
  /** @param {Check} it */
  const check = (it) =>
    h(
      "div",
      { class: "check" },
      h("div", {}, health(it.Status), " ", it.Name),
      it.Notes && h("small", { class: "muted" }, it.Notes),
      it.Output && code(it.Output),
    );
  return [
    other?.map(check),
    passing &&
      h("details", {}, h("summary", {}, plural(passing.length, "passing check")), passing.map(check)),
  ];
}
