/** The table of a service's instances, with their health checks and call outcomes. */

import { h } from "../../lib/dom.js";
import { plural } from "../../lib/format.js";
import { instanceBadge, trouble } from "../../lib/instances.js";
import { link } from "../../lib/router.js";
import { compare, table } from "../../lib/table.js";
import { FIGURES, isSick, rank } from "../../lib/traffic.js";
import { badge, code, health, tags } from "../../lib/widgets.js";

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
        ...Object.entries(entry.Service.Meta ?? {}).map((it) => it.join("=")),
      ]),
    entry && exposure(entry),
  ];
  /** @type {Column<Row>[]} */
  const columns = [
    { title: "Instance", value: (it) => `${it.ID} ${it.Node}`, cell: about },
    { title: "Health", value: order, cell: (it) => [instanceBadge(it.Status, it.calls), trouble(it.calls)] },
    ...FIGURES,
    { title: "Checks", cell: (it) => it.entry && checks(it.entry) },
  ];
  const list = table({
    label: "Instances",
    columns,
    empty: "No instance is registered on a node that your token may read.",
  });

  /**
   * @param {Instance[]} registered
   * @param {Instance[]} sidecars
   * @param {Measured[]} measured
   */
  function update(registered, sidecars, measured) {
    /** @type {Map<string, Row>} */
    const rows = new Map(measured.map((it) => [`${it.Node}/${it.ID}`, { ...it, calls: it }]));
    for (const entry of withSidecarChecks(registered, sidecars)) {
      const [Node, ID] = [entry.Node.Node, entry.Service.ID];
      rows.set(`${Node}/${ID}`, { ...rows.get(`${Node}/${ID}`), Node, ID, Status: status(entry), entry });
    }
    list.update([...rows.values()].sort((a, b) => order(a) - order(b) || compare(a.ID, b.ID)));
  }

  return { element: list.element, update };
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
    sidecars.map((it) => [`${it.Node.Node}/${it.Service.Proxy?.DestinationServiceID}`, it.Checks]),
  );
  return instances.map((it) => {
    const all = [...it.Checks, ...(byInstance.get(`${it.Node.Node}/${it.Service.ID}`) ?? [])];
    return { ...it, Checks: [...new Map(all.map((check) => [check.CheckID, check])).values()] };
  });
}

/**
 * The status of the worst check.
 * @param {Instance} instance
 */
function status({ Checks }) {
  return STATUSES.find((word) => Checks.some((it) => it.Status === word)) ?? "passing";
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
  const addresses = Checks.find((it) => it.Code === "exposed")?.Facts?.addresses?.join(", ");
  const text = `Listens on ${addresses}, where other machines can bypass its intentions.`;
  return addresses && h("small", { class: "remark" }, badge("warn", "exposed"), " ", text);
}

/**
 * Failing checks are always visible.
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
