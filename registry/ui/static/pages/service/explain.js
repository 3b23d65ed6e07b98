/** What the mesh would do with one request to a service. */

import { get, send } from "../../lib/api.js";
import { h, redraw } from "../../lib/dom.js";
import { field, form, lines } from "../../lib/form.js";
import { keepPrivate, privateValues } from "../../lib/private.js";
import { badge, card, notice, tags } from "../../lib/widgets.js";

/** @typedef {[text: string, next: any[]]} Step */
/** @typedef {{Kind: string, Reason: string, Status: number, Percent: number}} Outcome */
/** @typedef {{Steps: Step[], Outcomes?: Outcome[], Arrivals: Record<string, {Service: string}>}} Explanation */

/** @type {Record<string, import("../../lib/widgets.js").Tone>} */
const TONES = { failed: "bad", refused: "denied", stopped: "warn", unknown: "idle", delivered: "good" };

/** @param {import("../service.js").Tab} tab */
export default async function explain({ page, name, body }) {
  /** @type {import("../../lib/traffic.js").Graph} */
  const graph = await get("mesh/graph", { service: name });
  const callers = graph.Edges.filter((edge) => edge.Destination === name).map((edge) => edge.Source);
  const result = h("div", { class: "stack", "aria-live": "polite" });
  const own = privateValues(page.param("private"));

  /** @param {import("../../lib/form.js").Values} values */
  async function submit({ source, method, path, port, headers }) {
    const id = headers.trim() || path.includes("?") ? keepPrivate({ path, headers }) : "";
    page.remember({ source, method, port, path: path.split("?")[0], private: id });
    redraw(result);
    const json = {
      Source: source.trim(),
      Destination: name,
      Method: method.trim(),
      Path: path.trim(),
      Port: Number(port),
      Headers: parseHeaders(headers),
    };
    /** @type {Explanation} */
    const explanation = await send("POST", "mesh/explain", { json });
    redraw(
      result,
      card(`${source} → ${name}`, explanation.Outcomes?.map(outcome), tree(explanation.Steps)),
      await gaps([json.Source, ...Object.values(explanation.Arrivals).map((arrival) => arrival.Service)]),
    );
  }

  const question = form(
    "Explain",
    submit,
    h(
      "div",
      { class: "fields" },
      field("Caller", "source", {
        value: page.param("source") || callers[0],
        suggestions: callers,
        required: true,
      }),
      field("Method", "method", { value: page.param("method") || "GET", required: true }),
      field("Path", "path", { value: own?.path ?? (page.param("path") || "/"), required: true }),
      field("Gateway port", "port", {
        api: "Port",
        value: page.param("port"),
        type: "number",
        hint: "If the caller is an ingress gateway.",
      }),
    ),
    field("Headers", "headers", {
      value: own?.headers,
      rows: 2,
      hint: "One per line, such as Host: shop.example or content-type: application/grpc. The request is not sent.",
    }),
  );
  body.append(card(null, question), result);
  if (page.param("private") && !own)
    result.append(notice("warn", "A link leaves out the request's headers and query. Fill them in."));
  else if (page.param("source")) question.requestSubmit();
}

/**
 * What instances that run Envoy or proxyless gRPC do differently.
 * @param {string[]} services
 */
async function gaps(services) {
  /** @type {{Proxies: {Gaps: string[]}[]}[]} */
  const lists = await Promise.all([...new Set(services)].map((service) => get("mesh/proxies", { service })));
  const differences = new Set(lists.flatMap((list) => list.Proxies).flatMap((proxy) => proxy.Gaps));
  return [...differences].map((difference) =>
    notice("warn", `Instances on another data plane differ: ${difference}`),
  );
}

/** @param {string} text */
function parseHeaders(text) {
  const headers = new Map();
  for (const line of lines(text)) {
    const [, name, value] = line.match(/^([^\s:=]+)\s*[:=]\s*(.*)$/) ?? [];
    if (!name) throw new Error("Write each header as name: value.");
    if (headers.has(name)) throw new Error(`The header ${name} appears twice. Join its values.`);
    headers.set(name, value);
  }
  return Object.fromEntries(headers);
}

/** @param {Outcome} outcome */
function outcome({ Kind, Reason, Status, Percent }) {
  const words = [Percent < 100 && `${Percent}%`, Kind, Status && `with ${Status}`].filter(Boolean);
  return h("p", { class: "outcome" }, badge(TONES[Kind] ?? "idle", words.join(" ")), " ", Reason);
}

/**
 * @param {Step[]} steps
 * @returns {HTMLElement}
 */
function tree(steps) {
  const items = steps.map(([line, next]) => {
    const [, text = line, entries] = line.match(/^(.*) {2}\[(.*)\]$/) ?? [];
    return h("li", {}, text, " ", tags(entries?.split("; ")), next.length > 0 && tree(next));
  });
  return h("ul", { class: "tree" }, items);
}
