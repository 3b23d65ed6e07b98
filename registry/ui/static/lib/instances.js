/** The health of an instance is the worse of its checks and of its calls. */

import { get, path, unless } from "./api.js";
import { LIST_POLL_MS } from "./catalog.js";
import { h } from "./dom.js";
import { clock } from "./format.js";
import { moment } from "./moment.js";
import { isSick, stateBadge } from "./traffic.js";
import { health } from "./widgets.js";

/** @import { Coverage, Figures, Graph, Onset, SickInstance, Verdict } from "./traffic.js" */

/** @typedef {{CallerStates?: Record<string, number>}} Seen */
/** @typedef {Figures & Verdict & Onset & Seen & {Node: string, ID: string, Status: string}} Measured */
/** @typedef {Figures & {Source: string, Route: string, Target: string, State: string}} Route */
/** @typedef {Figures & {Method: string, State: string}} Method */
/** @typedef {Coverage & Figures & {Instances: Measured[], Routes: Route[], Methods: Method[], Known: boolean, Similar: string}} Detail */

/**
 * A service's figures by instance, route and method, at the chosen time. Null if they are forbidden or missing.
 * @param {string} name
 * @returns {Promise<Detail | null>}
 */
export const serviceDetail = (name) => unless([403, 404], get(path`mesh/service/${name}`, moment()));

/** @param {Route} route A TCP connection takes no route. */
export const routeName = (route) => route.Route || "direct";

/**
 * Polls for instances that pass their checks but fail their calls. Pages still work without a leader.
 * @param {import("./router.js").Page} page
 * @returns {Promise<(node: string) => SickInstance[]>}
 */
export async function watchSick(page) {
  /** @type {Map<string, SickInstance[]>} */
  let byNode = new Map();
  await page.poll(async () => {
    /** @type {Graph | null} */
    const graph = await get("mesh/graph", { edges: "false", all: true }).catch(() => null);
    byNode = Map.groupBy(
      graph?.Services.flatMap((service) => service.SickInstances ?? []) ?? [],
      (instance) => instance.Node,
    );
  }, LIST_POLL_MS);
  return (node) => byNode.get(node) ?? [];
}

/**
 * @param {string} status The status of the instance's health checks.
 * @param {Measured | SickInstance | undefined} calls
 */
export function instanceBadge(status, calls) {
  return status !== "critical" && calls && isSick(calls) ? stateBadge(calls) : health(status || "gone");
}

/**
 * An instance's state at the time of `coverage`. Its checks have no past.
 * @param {Coverage} coverage
 * @param {Measured} calls
 */
export const measuredBadge = (coverage, calls) =>
  coverage.Live ? instanceBadge(calls.Status, calls) : stateBadge(calls);

/**
 * What is wrong with an instance's calls, and since when. A busy instance is healthy, but gets a line too.
 * @param {Measured | undefined} calls
 */
export function trouble(calls) {
  const lines = calls && [
    calls.FailingSince && h("strong", {}, `Failing since ${clock(calls.FailingSince)}`),
    (isSick(calls) || calls.CallerStates?.busy) && calls.Why,
  ];
  return lines?.filter(Boolean).map((line) => h("small", { class: "remark" }, line));
}
