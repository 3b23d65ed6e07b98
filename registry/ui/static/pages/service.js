/** One service. Each tab has its module in `service/`. */

import { ApiError } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { serviceDetail } from "../lib/instances.js";
import { link, tabs } from "../lib/router.js";
import { heading, notice } from "../lib/widgets.js";
import { serviceRights } from "./service/rights.js";

/**
 * @typedef {object} Tab
 * @property {import("../lib/router.js").Page} page
 * @property {string} name The service's name.
 * @property {HTMLElement} body
 * @property {Awaited<ReturnType<typeof serviceRights>>} rights
 */

/**
 * @param {string} name
 * @param {string} similar
 */
function unknownService(name, similar) {
  return [
    heading("Not found", { parent: link("services", {}, "Services") }),
    notice(
      "info",
      `No service is named “${name}”: it has no instance, no config entry, and no call in the last hour.`,
      similar && [" Did you mean ", link("service", { name: similar }, similar), "?"],
    ),
  ];
}

/** @param {import("../lib/router.js").Page} page */
export default async function service(page) {
  const name = page.param("name");
  if (!name) throw new ApiError(404, "The URL has no service name.");
  const rights = await serviceRights(name);
  if (rights.local && !rights.read) throw new ApiError(403, `Your token needs service:read on ${name}.`);
  // Only the leader knows all names, and the other tabs work without one.
  const detail = await serviceDetail(name).catch(() => null);
  if (detail?.Known === false) return page.show(unknownService(name, detail.Similar));
  const wanted = page.param("tab");
  if ((wanted === "explain" || wanted === "tap") && !rights[wanted]) {
    throw new ApiError(403, `Your token needs service:write on ${name}.`);
  }
  const { element, current } = tabs(page, {
    overview: "Overview",
    ...(rights.local && { routing: "Routing", canary: "Canary", experiments: "Experiments" }),
    ...(rights.explain && { explain: "Explain" }),
    ...(rights.tap && { tap: "Live tap" }),
  });
  const module = await import(`./service/${current}.js`);
  const body = h("div", { class: "stack" });
  const actions = [
    link("mesh", { focus: name, select: name }, "Show in the mesh"),
    rights.local && link("intentions", { to: name }, "Who may call it"),
  ];
  page.show(heading(name, { parent: link("services", {}, "Services"), actions }), element, body);
  await module.default({ page, name, body, rights });
}
