/** Beside the graph: the selected box or edge, or else all that needs attention. */

import { h, redraw } from "../../lib/dom.js";
import { count, millis, plural, rate } from "../../lib/format.js";
import { may } from "../../lib/rights.js";
import { link } from "../../lib/router.js";
import { figurePairs, isSick, ruleLink, serviceLink, stateBadge } from "../../lib/traffic.js";
import { button, facts, notice, tags } from "../../lib/widgets.js";
import { editIntention } from "../intentions/editor.js";
import { serviceRights } from "../service/rights.js";
import { find, isFolded } from "./picture.js";

/** @import { Page } from "../../lib/router.js" */
/** @import { Arrow, Box, Picture } from "./picture.js" */

const LISTED_MAX = 30;
const SLOWEST_MAX = 5;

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
      .map((it) =>
        h(
          "li",
          { "data-key": it.ID },
          h("div", { class: "row spread" }, selector(it), stateBadge(it)),
          isSick(it) && h("small", { class: "muted" }, it.Why),
        ),
      );
    const more = parts.length - items.length;
    return [
      h("ul", { class: "findings" }, items),
      more > 0 && h("p", { class: "muted" }, `${count(more)} more. Search, or see the table.`),
    ];
  }

  /** @param {Picture} picture */
  function attention({ Boxes, Edges }) {
    const parts = [
      ...Boxes.filter((it) => it.State === "down"),
      ...Edges.filter(isSick),
      ...Boxes.filter((it) => it.State !== "down" && it.Passing < it.Instances),
    ];
    const calm = Edges.length
      ? notice("good", "No edge is failing or denied.")
      : notice("idle", "There are no calls to judge.");
    return [h("h2", {}, "Needs attention"), parts.length ? list(parts) : calm];
  }

  /** @param {Picture} picture */
  function slowest({ Edges }) {
    const edges = Edges.filter((it) => it.P99Ms).sort((a, b) => b.P99Ms - a.P99Ms);
    const items = edges
      .slice(0, SLOWEST_MAX)
      .map((it) =>
        h(
          "li",
          { "data-key": it.ID },
          h("div", { class: "row spread" }, selector(it), h("span", { class: "numeric" }, millis(it.P99Ms))),
        ),
      );
    return items.length > 0 && [h("h2", {}, "Slowest by p99"), h("ul", { class: "findings" }, items)];
  }

  /**
   * @param {Box} box
   * @param {Picture} picture
   */
  function boxDetails(box, picture) {
    if (box.Kind === "folded") {
      return [
        h("p", {}, "These are the worst. Search to find the others."),
        tags(box.Members.map((focus) => link("mesh", { focus, at: page.param("at") }, focus))),
      ];
    }
    return [
      facts([
        ["Service", serviceLink(box.Name)],
        ["Requests", rate(box.RequestsPerSecond)],
      ]),
      link("mesh", { focus: box.Name, at: page.param("at") }, "Show only its neighbours"),
      list(picture.Edges.filter((it) => it.from === box || it.to === box)),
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
    const [mayEdit, rights] = await Promise.all([may("intention", name, "write"), serviceRights(name)]);
    return [
      facts([
        ["Rule", ruleLink(edge)],
        ...figures,
        ["Caller", serviceLink(source)],
        ["Upstream", serviceLink(name)],
      ]),
      mayEdit && rights.local && button("Edit intention", () => editIntention(page, source, name), "primary"),
      rights.explain && link("service", { name, tab: "explain", source }, "Explain a request"),
      rights.tap && link("service", { name, tab: "tap", source }, "Tap these calls"),
    ];
  }

  /** @param {Picture} picture */
  async function update(picture) {
    const part = find(picture, page.param("select"));
    if (!part) return redraw(element, attention(picture), slowest(picture));
    const details = "from" in part ? await edgeDetails(part) : boxDetails(part, picture);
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
