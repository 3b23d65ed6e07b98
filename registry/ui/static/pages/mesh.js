/** The mesh page: the call graph with its rates, failures and rules. */

import { get } from "../lib/api.js";
import { h, redraw } from "../lib/dom.js";
import { searchBox } from "../lib/form.js";
import { count, plural } from "../lib/format.js";
import { isPartial } from "../lib/hidden.js";
import { link } from "../lib/router.js";
import { table } from "../lib/table.js";
import { EDGE_COLUMNS, notes, TONES } from "../lib/traffic.js";
import { badge, empty, heading } from "../lib/widgets.js";
import { graph } from "./mesh/graph.js";
import { panel } from "./mesh/panel.js";
import { connect } from "./mesh/picture.js";
import { timeline } from "./mesh/timeline.js";

/** @import { Page } from "../lib/router.js" */
/** @import { Arrow, Picture } from "./mesh/picture.js" */

const WIDTH_STEP = 25;
const READABLE = 0.9; // a small picture may shrink to this scale

/** @type {Record<string, string>} */
const WHY_EMPTY = {
  "no-services": "No service is registered yet. Start one with `weft run`.",
  "no-calls": "No sidecar reported a call in this time. Tick “Idle services” to see the services.",
  "no-reports": "Reports are missing for this time, so its calls are unknown.",
  "no-match": "No service that your token may read has such a name.",
  "no-rights": "Your token may not read any service of this mesh.",
  "no-history": "The leader has no metrics for this time. It keeps the last hour.",
};

const NO_VISIBLE_CALLS =
  "The services that your token may read had no call in this time. Tick “Idle services” to see them.";

/** @param {Page} page */
export default async function mesh(page) {
  /** @type {Picture} */
  let picture;
  const totals = h("div", { class: "row" });
  const remarks = h("div", { class: "stack" });
  const stage = h("div", { class: "stage" });
  const drawing = graph(select);
  const details = panel(page, select);
  const slider = timeline(page);
  /** @type {import("../lib/table.js").Column<Arrow>[]} */
  const columns = [{ title: "Edge", value: (edge) => edge.Name, cell: details.selector }, ...EDGE_COLUMNS];
  const list = table({ label: "Edges", empty: "No call of these services was reported.", columns });

  /** @param {string} id Of a box or an edge; empty for none. */
  async function select(id) {
    page.remember({ select: id });
    await draw();
    details.element.focus();
  }

  async function draw() {
    const asTable = page.param("table");
    redraw(totals, !picture.Empty && summary(picture));
    redraw(scope, about());
    redraw(remarks, notes(picture));
    redraw(stage, picture.Empty ? empty(whyEmpty(picture)) : (asTable ? list : drawing).element);
    stage.style.setProperty(
      "--picture-height",
      `${picture.Small && !asTable ? picture.Height * READABLE : 0}px`,
    );
    drawing.zoom.hidden = Boolean(asTable);
    if (asTable) list.update(picture.Edges);
    else drawing.update(picture, page.param("select"));
    await Promise.all([details.update(picture), slider.update(picture)]);
  }

  const focus = page.param("focus");
  const scope = h("span", {}, about());

  function about() {
    if (!focus) return "Who calls whom, as the sidecars report it.";
    const whole = link("mesh", { select: page.param("select") }, "Show the whole mesh");
    return [`The callers and upstreams of ${focus}. `, whole];
  }

  const search = searchBox(page, "Search services", () => page.refresh().then(drawing.fit));
  page.show(
    heading("Mesh", { about: scope, actions: totals }),
    remarks,
    h(
      "div",
      { class: "mesh" },
      h(
        "div",
        { class: "card board" },
        h(
          "div",
          { class: "row" },
          search,
          toggle(page, "idle", "Idle services"),
          toggle(page, "table", "As a table"),
          drawing.zoom,
        ),
        stage,
        slider.element,
      ),
      details.element,
    ),
  );
  await page.poll(async () => {
    const search = page.param("q").trim();
    const idle = page.param("idle");
    // Rounding the width lets more tabs share the leader's cached response.
    const width = picture?.Small !== false && stage.clientWidth - (stage.clientWidth % WIDTH_STEP);
    picture = connect(await get("mesh/picture", { focus, search, idle, width, ...page.useMoment() }));
    await draw();
  });
}

/**
 * @param {Page} page
 * @param {string} name
 * @param {string} label
 */
function toggle(page, name, label) {
  const box = h("input", { type: "checkbox", checked: Boolean(page.param(name)) });
  box.onchange = () => {
    page.remember({ [name]: box.checked ? "true" : "" });
    page.refresh();
  };
  return h("label", { class: "toggle" }, box, label);
}

/** @param {Picture} picture */
const whyEmpty = (picture) =>
  picture.Empty === "no-calls" && isPartial(picture) ? NO_VISIBLE_CALLS : WHY_EMPTY[picture.Empty];

/** @param {Picture} picture */
function summary({ Totals: totals }) {
  const services =
    plural(totals.Services, "service") + (totals.Folded ? ` (${count(totals.Folded)} folded)` : "");
  const edges =
    plural(totals.Edges, "edge") +
    (totals.EdgesNotDrawn ? ` (${count(totals.EdgesNotDrawn)} not drawn)` : "");
  return [
    h("span", { class: "muted" }, `${services} · ${edges}`),
    Object.entries(TONES).map(
      ([state, tone]) => totals.States[state] > 0 && badge(tone, `${count(totals.States[state])} ${state}`),
    ),
  ];
}
