/** A service's figures at the chosen time and over the hour, and by instance, caller, upstream, route and method. */

import { get, path, unless } from "../../lib/api.js";
import { h, redraw, stateful } from "../../lib/dom.js";
import { historyChart } from "../../lib/history.js";
import { routeName, serviceDetail } from "../../lib/instances.js";
import { during, windowChoice } from "../../lib/moment.js";
import { link } from "../../lib/router.js";
import { table } from "../../lib/table.js";
import {
  EDGE_COLUMNS,
  figurePairs,
  FIGURES,
  healthyInstances,
  healthyTitle,
  isSick,
  notes,
  onset,
  rank,
  serviceLink,
  STATE_COLUMN,
  stateBadge,
  TONES,
} from "../../lib/traffic.js";
import { card, empty, notice, stats } from "../../lib/widgets.js";
import { instanceTable } from "./instances.js";

/** @import { Detail, Method, Route } from "../../lib/instances.js" */
/** @import { Column } from "../../lib/table.js" */
/** @import { Graph } from "../../lib/traffic.js" */
/** @import { Instance } from "./instances.js" */

/** @type {Column<Route>[]} */
const ROUTE_COLUMNS = [
  { title: "Route", value: (route) => `${route.Route} ${route.Source} ${route.Target}`, cell: routeName },
  { title: "Caller", value: (route) => route.Source, cell: (route) => serviceLink(route.Source) },
  STATE_COLUMN,
  ...FIGURES,
  {
    title: "Target",
    value: (route) => route.Target,
    cell: (route) => h("small", { class: "target" }, route.Target),
  },
];
/** @type {Column<Method>[]} */
const METHOD_COLUMNS = [{ title: "Method", value: (method) => method.Method }, STATE_COLUMN, ...FIGURES];

/** @type {(a: {State: string}, b: {State: string}) => number} */
const worstFirst = (a, b) => rank(a) - rank(b);

/** @param {import("../service.js").Tab} tab */
export default async function overview({ page, name, body, rights }) {
  const callers = edgeTable("Caller", "Source");
  const upstreams = edgeTable("Upstream", "Destination");
  const routes = table({ label: "Routes", columns: ROUTE_COLUMNS, empty: "" });
  const methods = table({ label: "Methods", columns: METHOD_COLUMNS, empty: "" });
  const instances = instanceTable(rights.local);
  const chart = historyChart((at) => {
    page.remember({ at });
    page.refresh();
  });
  const length = windowChoice(page);
  const span = h("span", { class: "muted" });
  const period = stateful(h("div", { class: "row" }, length.element, span));
  const jump = h("div");
  const hour = stateful(card(null, chart.element, jump));
  const [service, peer] = name.split("@");

  await page.poll(async () => {
    /** @type {[Graph, Detail | null, Instance[], Instance[], {MutualTLSMode?: string}[] | null]} */
    const [graph, detail, registered, sidecars, defaults] = await Promise.all([
      get("mesh/graph", { service: name, ...page.useMoment() }),
      serviceDetail(name),
      get(path`health/service/${service}`, { peer }),
      get(path`health/connect/${service}`, { peer }),
      peer
        ? null
        : unless([403], get("config/service-defaults", { filter: `Name == ${JSON.stringify(name)}` })),
    ]);
    await chart.update(graph, name, () => page.param("at"));
    const edges = graph.Edges.sort(worstFirst);
    const own = graph.Services.find((candidate) => candidate.Name === name);
    const at = page.param("at");
    const inbound = edges.filter((edge) => edge.Destination === name);
    const outbound = edges.filter((edge) => edge.Source === name);
    callers.update(inbound);
    upstreams.update(outbound);
    routes.update(detail?.Routes.sort(worstFirst) ?? []);
    methods.update(detail?.Methods.sort(worstFirst) ?? []);
    instances.update(
      registered,
      sidecars,
      detail?.Instances ?? [],
      graph.Live,
      Boolean(own?.InstancesHidden),
    );
    length.update(graph);
    redraw(span, `The metrics count the calls ${during(graph)}.`);
    redraw(jump, at && link("mesh", { focus: name, select: name }, "Show the mesh at this time"));
    redraw(
      body,
      notes({ ...graph, Notes: [...new Set([...graph.Notes, ...(detail?.Notes ?? [])])] }),
      defaults?.[0]?.MutualTLSMode === "permissive" &&
        notice(
          "warn",
          `${name} is open now: plaintext calls to its port need no identity, and bypass intentions. `,
          "Its MutualTLSMode is permissive.",
        ),
      period,
      own &&
        stats([["State", stateBadge(own)], [healthyTitle(), healthyInstances(own)], ...figurePairs(own)]),
      own &&
        isSick(own) &&
        notice(TONES[own.State], onset(own) && h("p", {}, h("strong", {}, onset(own))), own.Why),
      registered.length > 0 &&
        !sidecars.length &&
        !edges.length &&
        notice("info", `${name} has no sidecar that your token may read. Only sidecars measure calls.`),
      hour,
      [h("h2", {}, "Instances"), instances.element],
      [h("h2", {}, "Callers"), inbound.length ? callers.element : silence(graph, `to ${name}`)],
      [h("h2", {}, "Upstreams"), outbound.length ? upstreams.element : silence(graph, `from ${name}`)],
      Boolean(detail?.Routes.length) && [h("h2", {}, "Routes"), routes.element],
      Boolean(detail?.Methods.length) && [h("h2", {}, "gRPC methods"), methods.element],
    );
  });
}

/**
 * @param {Graph} graph
 * @param {string} which
 */
function silence(graph, which) {
  if (!graph.Measured) return empty(`Reports are missing for this time, so the calls ${which} are unknown.`);
  return empty(`No sidecar reported a call ${which} ${during(graph)}.`);
}

/**
 * @param {string} title
 * @param {"Source" | "Destination"} side
 */
function edgeTable(title, side) {
  return table({
    label: `${title}s`,
    empty: "",
    columns: [
      { title, value: (edge) => edge[side], cell: (edge) => serviceLink(edge[side]) },
      ...EDGE_COLUMNS,
    ],
  });
}
