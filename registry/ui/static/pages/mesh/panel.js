/** The side panel. It shows the selected box or edge, or else everything that needs attention. */

import { canaryBadge, candidateOf, listCanaries, reasonOf } from "../../lib/canaries.js";
import { h, redraw } from "../../lib/dom.js";
import { isPartial } from "../../lib/hidden.js";
import { count, millis, percent, plural, rate } from "../../lib/format.js";
import { measuredBadge, routeName, serviceDetail, trouble } from "../../lib/instances.js";
import { may } from "../../lib/rights.js";
import { link } from "../../lib/router.js";
import {
  figurePairs,
  isSick,
  lostShare,
  onset,
  rank,
  ruleLink,
  serviceLink,
  stateBadge,
} from "../../lib/traffic.js";
import { button, facts, notice, tags } from "../../lib/widgets.js";
import { editIntention } from "../intentions/editor.js";
import { serviceRights } from "../service/rights.js";
import { find, isFolded } from "./picture.js";

/** @import { Child } from "../../lib/dom.js" */
/** @import { Figures } from "../../lib/traffic.js" */
/** @import { Page } from "../../lib/router.js" */
/** @import { Arrow, Box, Picture } from "./picture.js" */

const LISTED_MAX = 30;
const BRIEF_MAX = 5; // rows in each list of slowest edges, instances or routes
const NOT_DRAWN =
  "The selected service or edge is not in this picture. It has no calls in this time, is folded or filtered out, " +
  "or your token may not read it. ";

/**
 * @param {Page} page
 * @param {(id: string) => unknown} select
 */
export function panel(page, select) {
  const element = h("section", { class: "card stack panel", "aria-label": "Details", tabindex: -1 });
  element.onkeydown = ({ key }) => {
    if (key === "Escape") select("");
  };

  /** @param {Box | Arrow} part */
  const selector = (part) => button(part.Name, () => select(part.ID), "link");

  /** @param {(Box | Arrow)[]} parts */
  function list(parts) {
    const items = parts
      .slice(0, LISTED_MAX)
      .map((part) =>
        h(
          "li",
          { "data-key": part.ID },
          h("div", { class: "row spread" }, selector(part), stateBadge(part)),
          "Kind" in part && part.Origin && h("strong", { class: "onset bad" }, onset(part)),
          "Kind" in part && sickInstances(part),
          isSick(part) && h("small", { class: "muted" }, part.Why),
        ),
      );
    const more = parts.length - items.length;
    return [
      h("ul", { class: "findings" }, items),
      more > 0 && h("p", { class: "muted" }, `${count(more)} more. Search, or see the table.`),
    ];
  }

  /**
   * @param {Picture} picture
   * @param {HTMLElement[]} stuck
   */
  function attention(picture, stuck) {
    const { Boxes, Edges, Live } = picture;
    const boxes = Boxes.filter(
      (box) =>
        box.Origin ||
        box.State === "down" ||
        box.SickInstances?.length ||
        (Live && box.State === "degraded" && box.InstancesHidden) ||
        (Live && box.Healthy < box.Instances),
    );
    const parts = [...boxes, ...Edges.filter(isSick)].sort((a, b) => urgency(a) - urgency(b));
    return [
      h("h2", {}, "Needs attention"),
      stuck.length > 0 && h("ul", { class: "findings" }, stuck),
      parts.length ? list(parts) : !stuck.length && calm(picture),
    ];
  }

  /** @param {Picture} picture */
  function slowest({ Edges }) {
    const edges = Edges.filter((edge) => edge.P99Ms).sort((a, b) => b.P99Ms - a.P99Ms);
    const items = edges
      .slice(0, BRIEF_MAX)
      .map((edge) =>
        h(
          "li",
          { "data-key": edge.ID },
          h(
            "div",
            { class: "row spread" },
            selector(edge),
            h("span", { class: "numeric" }, millis(edge.P99Ms)),
          ),
        ),
      );
    return items.length > 0 && [h("h2", {}, "Slowest by p99"), h("ul", { class: "findings" }, items)];
  }

  /**
   * @param {Box} box
   * @param {Picture} picture
   */
  async function boxDetails(box, picture) {
    const edges = [
      h("h3", {}, "Edges"),
      list(picture.Edges.filter((edge) => edge.from === box || edge.to === box)),
    ];
    if (box.Kind === "hidden") return edges;
    if (box.Kind === "folded") {
      return [
        h("p", {}, "These are the worst. Search to find the others."),
        tags(box.Members.map((focus) => link("mesh", { focus, select: focus }, focus))),
      ];
    }
    const detail = await serviceDetail(box.Name);
    const instances = detail?.Instances.map((instance) =>
      brief(instance.ID, measuredBadge(picture, instance), instance, trouble(instance)),
    );
    const routes = detail?.Methods.length
      ? detail.Methods.map((method) => brief(method.Method, stateBadge(method), method))
      : detail?.Routes.map((route) =>
          brief(`${routeName(route)} from ${route.Source}`, stateBadge(route), route),
        );
    return [
      onset(box) && h("strong", { class: "onset bad" }, onset(box)),
      section("Instances", instances),
      box.InstancesHidden &&
        h("small", { class: "muted" }, "Your token needs node:read to see all its instances."),
      facts([
        ["Service", serviceLink(box.Name)],
        ...(detail ? figurePairs(detail) : [["Requests", rate(box.RequestsPerSecond)]]),
      ]),
      link("mesh", { focus: box.Name, select: box.ID }, "Show only its neighbours"),
      section(detail?.Methods.length ? "Methods" : "Routes", routes),
      edges,
    ];
  }

  /** @param {Arrow} edge */
  async function edgeDetails(edge) {
    const reasons = Object.entries(edge.Reasons).map(([reason, n]) => `${reason}: ${count(n)}`);
    const figures = [...figurePairs(edge), ["Reasons", tags(reasons)]];
    if (isFolded(edge)) {
      return [
        facts(figures),
        h(
          "p",
          { class: "muted" },
          `The sum of ${plural(edge.Count, "edge")}, with the state and latency of the worst.`,
        ),
      ];
    }
    const { Source: source, Destination: name } = edge;
    const about = facts([
      ["Rule", ruleLink(edge)],
      ...figures,
      ["Caller", serviceLink(source)],
      ["Upstream", serviceLink(name)],
    ]);
    if (edge.from.Kind === "hidden" || edge.to.Kind === "hidden") return about;
    const [mayEdit, rights] = await Promise.all([may("intention", name, "write"), serviceRights(name)]);
    return [
      about,
      mayEdit && rights.local && button("Edit intention", () => editIntention(page, source, name), "primary"),
      rights.explain && link("service", { name, tab: "explain", source }, "Explain a request"),
      rights.tap && link("service", { name, tab: "tap", source }, "Tap these calls"),
    ];
  }

  /** @param {Picture} picture */
  async function update(picture) {
    const part = find(picture, page.param("select"));
    if (!part) {
      const stuck = page.param("at") ? [] : await stuckCanaries();
      if (find(picture, page.param("select"))) return; // the user chose one meanwhile
      const lost =
        page.param("select") &&
        notice(
          "info",
          NOT_DRAWN,
          button("Clear the selection", () => select(""), "link"),
        );
      return redraw(element, lost, attention(picture, stuck), slowest(picture));
    }
    const details = "from" in part ? await edgeDetails(part) : await boxDetails(part, picture);
    if (part.ID !== page.param("select")) return; // the user chose another meanwhile
    redraw(
      element,
      h(
        "div",
        { class: "row spread" },
        stateBadge(part),
        button("Close", () => select(""), "link"),
      ),
      h("h2", {}, part.Name),
      h("p", {}, part.Why),
      details,
    );
  }

  return { element, update, selector };
}

/** The canaries that do harm now, and wait for a person. */
async function stuckCanaries() {
  const stuck = (await listCanaries()).filter((canary) => canary.Stuck);
  return stuck.map((canary) => {
    const title = link(
      "service",
      { name: canary.Name, tab: "canary" },
      `Canary ${candidateOf(canary)} of ${canary.Name}`,
    );
    return h(
      "li",
      {},
      h("div", { class: "row spread" }, title, canaryBadge(canary)),
      h("small", { class: "muted" }, reasonOf(canary)),
    );
  });
}

/**
 * What to say if nothing needs attention.
 * @param {Picture} picture
 */
function calm(picture) {
  const edge = isPartial(picture) ? "edge that your token may read" : "edge";
  if (picture.Edges.length && picture.Incomplete)
    return notice("idle", "Reports may be missing for this time, so failures may not show.");
  if (picture.Edges.length) return notice("good", `No ${edge} is failing or denied.`);
  return notice(
    "idle",
    picture.Measured ? `No ${edge} is known for this time.` : "Reports are missing for this time.",
  );
}

/**
 * Retries can hide a sick instance from its service's state.
 * @param {Box | Arrow} part
 */
const urgency = (part) => Math.min(rank(part), ...(("Kind" in part && part.SickInstances) || []).map(rank));

/** @param {Box} box */
function sickInstances({ SickInstances: sick = [] }) {
  const named = sick.slice(0, BRIEF_MAX).map((instance) => `${instance.ID} is ${instance.State}`);
  return sick.length > 0 && h("small", {}, named.join(", "), sick.length > BRIEF_MAX && ", and more");
}

/**
 * @param {string} name
 * @param {Child} state
 * @param {Figures} figures
 * @param {Child} [remarks]
 */
function brief(name, state, figures, remarks) {
  const load = figures.Requests
    ? `${rate(figures.RequestsPerSecond)} · ${percent(lostShare(figures))} failures`
    : figures.Open > 0 && `${count(figures.Open)} open`;
  return h(
    "li",
    {},
    h("div", { class: "row spread" }, name, state),
    remarks,
    load && h("small", { class: "muted" }, load),
  );
}

/**
 * Lists only the worst items. The service's page has the full list.
 * @param {string} title
 * @param {HTMLElement[]} [items]
 */
function section(title, items = []) {
  const heading = items.length > BRIEF_MAX ? `${title}: the worst of ${count(items.length)}` : title;
  const list = h("ul", { class: "findings", "aria-label": title }, items.slice(0, BRIEF_MAX));
  return items.length > 0 && [h("h3", {}, heading), list];
}
