/** The slider over the last hour. Its right end is the live view. */

import { h } from "../../lib/dom.js";
import { clock } from "../../lib/format.js";
import { historyChart } from "../../lib/history.js";
import { windowChoice } from "../../lib/moment.js";
import { button } from "../../lib/widgets.js";
import { find } from "./picture.js";

/** @import { Page } from "../../lib/router.js" */
/** @import { Picture } from "./picture.js" */

/** @param {Page} page */
export function timeline(page) {
  const chart = historyChart((at) => change({ at }));
  const span = h("small", { class: "numeric" });
  const live = button("Live", () => change({ at: "" }));
  const length = windowChoice(page);

  /** @param {Record<string, string>} state */
  function change(state) {
    page.remember(state);
    return page.refresh();
  }

  /** @param {Picture} picture */
  async function update(picture) {
    const part = find(picture, page.param("select"));
    const box = part && ("to" in part ? part.to : part);
    length.update(picture);
    span.textContent = `${clock(picture.Since)} – ${clock(picture.Until)}`;
    live.ariaPressed = String(!page.param("at"));
    const service = box?.Kind === "service" ? box.Name : page.param("focus");
    await chart.update(picture, service, () => page.param("at"));
  }

  const controls = h("div", { class: "controls" }, h("div", { class: "row" }, length.element, live), span);
  return { element: h("div", { class: "row timeline" }, chart.element, controls), update };
}
