/** The table of a service's instances, with their health checks and call outcomes. */

import { h, redraw, stateful } from "../../lib/dom.js";
import { plural } from "../../lib/format.js";
import { instanceBadge, trouble } from "../../lib/instances.js";
import { link } from "../../lib/router.js";
import { compare, table } from "../../lib/table.js";
import { FIGURES, isSick, rank, stateBadge } from "../../lib/traffic.js";
import { badge, code, empty, health, tags } from "../../lib/widgets.js";

/** @import { Measured } from "../../lib/instances.js" */
/** @import { Column } from "../../lib/table.js" */

/** @typedef {{Code?: string, Facts?: {addresses?: string[]}}} Coded */
/** @typedef {{CheckID: string, Name: string, Status: string, Notes: string, Output: string} & Coded} Check */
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
/**
 * An instance may have left the catalog, or have no figures.
 * @typedef {Partial<Measured> & {ID: string, Node: string, Status: string, calls?: Measured, entry?: Instance}} Row
 */

const STATUSES = ["critical", "warning", "passing"];

/** @type {Column<Row>[]} */
const LIVE_COLUMNS = [
  {
    title: "Health",
    value: order,
    cell: (row) => [instanceBadge(row.Status, row.calls), trouble(row.calls)],
  },
  ...FIGURES,
  { title: "Checks", cell: (row) => row.entry && checks(row.entry) },
];
/** @type {Column<Row>[]} */
const PAST_COLUMNS = [
  {
    title: "Calls",
    value: pastOrder,
    cell: ({ calls }) => (calls ? [stateBadge(calls), trouble(calls)] : "not reported"),
  },
  ...FIGURES,
  { title: "Checks now", cell: (row) => (row.entry ? checks(row.entry) : "deregistered") },
];

/** @param {boolean} isLocal A peer's nodes have no page. */
export function instanceTable(isLocal) {
  /** @param {Row} row */
  const about = ({ ID, Node: name, entry }) => [
    ID,
    h(
      "small",
      { class: "remark muted" },
      isLocal && [link("node", { name }, name), " "],
      entry && address(entry),
    ),
    entry &&
      tags([
        ...(entry.Service.Tags ?? []),
        ...Object.entries(entry.Service.Meta ?? {}).map((pair) => pair.join("=")),
      ]),
    entry && exposure(entry),
  ];
  /** @type {Column<Row>} */
  const name = { title: "Instance", value: (row) => `${row.ID} ${row.Node}`, cell: about };
  const live = table({
    label: "Instances",
    columns: [name, ...LIVE_COLUMNS],
    empty: "No instance is registered.",
  });
  const past = table({
    label: "Instances",
    columns: [name, ...PAST_COLUMNS],
    empty: "No instance is registered now, and no call to one is known for this time.",
  });
  const element = stateful(h("div"));

  /**
   * @param {Instance[]} registered
   * @param {Instance[]} sidecars
   * @param {Measured[]} measured
   * @param {boolean} isLive
   * @param {boolean} areHidden Whether the service has instances that the token may not read.
   */
  function update(registered, sidecars, measured, isLive, areHidden) {
    /** @type {Map<string, Row>} */
    const rows = new Map(measured.map((calls) => [`${calls.Node}/${calls.ID}`, { ...calls, calls: calls }]));
    for (const entry of withSidecarChecks(registered, sidecars)) {
      const [Node, ID] = [entry.Node.Node, entry.Service.ID];
      rows.set(`${Node}/${ID}`, { ...rows.get(`${Node}/${ID}`), Node, ID, Status: status(entry), entry });
    }
    const list = isLive ? live : past;
    const place = isLive ? order : pastOrder;
    list.update([...rows.values()].sort((a, b) => place(a) - place(b) || compare(a.ID, b.ID)));
    redraw(
      element,
      (rows.size > 0 || !areHidden) && list.element,
      areHidden &&
        empty(
          `${rows.size ? "Further" : "Its"} instances are hidden. Your token needs node:read on their nodes.`,
        ),
    );
  }

  return { element, update };
}

/** @param {Row} row */
function pastOrder({ calls }) {
  return rank(calls ?? { State: "unknown" });
}

/**
 * Worst first.
 * @param {Row} row
 */
function order({ Status, calls }) {
  if (Status === "critical") return rank({ State: "down" });
  if (calls && isSick(calls)) return rank(calls);
  if (!Status) return rank({ State: "idle" });
  return rank({ State: Status === "warning" ? "degraded" : "ok" });
}

/**
 * An instance takes calls only while its sidecar is healthy too.
 * @param {Instance[]} instances
 * @param {Instance[]} sidecars
 */
function withSidecarChecks(instances, sidecars) {
  const byInstance = new Map(
    sidecars.map((sidecar) => [
      `${sidecar.Node.Node}/${sidecar.Service.Proxy?.DestinationServiceID}`,
      sidecar.Checks,
    ]),
  );
  return instances.map((instance) => {
    const all = [
      ...instance.Checks,
      ...(byInstance.get(`${instance.Node.Node}/${instance.Service.ID}`) ?? []),
    ];
    return { ...instance, Checks: [...new Map(all.map((check) => [check.CheckID, check])).values()] };
  });
}

/**
 * The status of the worst check.
 * @param {Instance} instance
 */
function status({ Checks }) {
  return STATUSES.find((word) => Checks.some((check) => check.Status === word)) ?? "passing";
}

/** @param {Instance} instance */
function address({ Node, Service }) {
  const host = Service.Address || Node.Address;
  return `${host.includes(":") ? `[${host}]` : host}:${Service.Port}`;
}

/**
 * Warns of an application that listens beyond loopback.
 * @param {Instance} instance
 */
function exposure({ Checks }) {
  const addresses = Checks.find((check) => check.Code === "exposed")?.Facts?.addresses?.join(", ");
  const text = `Listens on ${addresses}, where other machines can bypass its intentions.`;
  return addresses && h("small", { class: "remark" }, badge("warn", "exposed"), " ", text);
}

/**
 * Failing checks are always visible.
 * @param {Instance} instance
 */
function checks({ Checks }) {
  const { passing, other } = Object.groupBy(Checks, (result) =>
    result.Status === "passing" ? "passing" : "other",
  );
  /** @param {Check} result */
  const check = (result) =>
    h(
      "div",
      { class: "check" },
      h("div", {}, health(result.Status), " ", result.Name),
      result.Notes && h("small", { class: "muted" }, result.Notes),
      result.Output && code(result.Output),
    );
  return [
    other?.map(check),
    passing &&
      h("details", {}, h("summary", {}, plural(passing.length, "passing check")), passing.map(check)),
  ];
}
