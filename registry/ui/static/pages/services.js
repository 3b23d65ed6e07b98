/** All services with their health and the figures of the calls to them, the worst first. */

import { get } from "../lib/api.js";
import { LIST_POLL_MS, listServices } from "../lib/catalog.js";
import { h, redraw } from "../lib/dom.js";
import { isPartial } from "../lib/hidden.js";
import { during, moment, present } from "../lib/moment.js";
import { compare, table } from "../lib/table.js";
import {
  FIGURES,
  healthyInstances,
  healthyTitle,
  notes,
  onset,
  rank,
  serviceLink,
  stateBadge,
} from "../lib/traffic.js";
import { firstTags, heading } from "../lib/widgets.js";

/** @import { Summary } from "../lib/catalog.js" */
/** @import { SortedColumn } from "../lib/table.js" */
/** @import { Graph, Service } from "../lib/traffic.js" */

/** @type {SortedColumn<Partial<Summary> & Service & {mayHideSidecar: boolean}>[]} */
const COLUMNS = [
  { title: "Service", value: (service) => service.Name, cell: (service) => serviceLink(service.Name) },
  {
    title: "State",
    value: (service) => service.State,
    order: rank,
    cell: (service) => [
      h("span", { title: service.Why }, stateBadge(service)),
      service.Origin && h("small", { class: "remark onset bad" }, onset(service)),
    ],
  },
  {
    get title() {
      return healthyTitle();
    },
    numeric: true,
    value: (service) => (moment().at ? service.Passing : service.Healthy),
    cell: healthyInstances,
  },
  ...FIGURES,
  {
    get title() {
      return present("Mesh");
    },
    value: connection,
  },
  {
    get title() {
      return present("Tags");
    },
    value: (service) => service.Tags?.join(" ") ?? "",
    cell: (service) => firstTags(service.Tags),
  },
];

/** @param {Partial<Summary> & {mayHideSidecar: boolean}} service */
function connection(service) {
  if (service.ConnectedWithProxy) return "sidecar";
  if (service.ConnectedWithGateway) return "through a gateway";
  if (service.Kind) return service.Kind;
  if (service.mayHideSidecar) return "not visible";
  return service.InstanceCount ? "no sidecar" : "";
}

/** @param {import("../lib/router.js").Page} page */
export default async function services(page) {
  const about = h("span");
  const remarks = h("div", { class: "stack" });
  const list = table({
    label: "Services",
    columns: COLUMNS,
    search: page,
    empty: "No service is registered, or your token may read none.",
  });
  page.show(heading("Services", { about }), remarks, list.element);
  await page.poll(async () => {
    /** @type {[Summary[], Graph]} */
    const [summaries, graph] = await Promise.all([
      listServices(),
      get("mesh/graph", { edges: "false", all: true, ...page.useMoment() }),
    ]);
    const byName = new Map(summaries.map((summary) => [summary.Name, summary]));
    const rows = graph.Services.map((service) => ({
      ...byName.get(service.Name),
      ...service,
      mayHideSidecar: isPartial(summaries),
    }));
    const subject = graph.Measured ? "The metrics count" : "Reports may be missing for";
    redraw(about, `${subject} the calls to each service ${during(graph)}.`);
    redraw(remarks, notes(graph));
    list.update(rows.sort((a, b) => rank(a) - rank(b) || compare(a.Name, b.Name)));
  }, LIST_POLL_MS);
}
