/** The slider over the last hour. Its right end is the live view. */

import { h } from "../../lib/dom.js";
import { clock } from "../../lib/format.js";
import { button } from "../../lib/widgets.js";

/** @import { Page } from "../../lib/router.js" */
/** @import { Picture } from "./picture.js" */

const STEP_S = 10;
const WINDOWS = ["10s", "30s", "60s"];

/** @param {string | null} moment */
const unixSeconds = (moment) => String(moment ? Date.parse(moment) / 1000 : 0);

/** @param {Page} page */
export function timeline(page) {
  const slider = h("input", { type: "range", step: STEP_S, "aria-label": "Time" });
  const oldest = h("small", { class: "muted" });
  const span = h("span", { class: "numeric" });
  const live = button("Live", () => change({ at: "" }));
  const length = h(
    "select",
    { "aria-label": "Window" },
    WINDOWS.map((value) => h("option", { value }, `Last ${value}`)),
  );
  length.value = page.param("window") || "30s";
  length.onchange = () => change({ window: length.value, at: "" });
  slider.oninput = () => change({ at: slider.value === slider.max ? "" : slider.value });

  /** @param {Record<string, string>} state */
  function change(state) {
    page.remember(state);
    return page.refresh();
  }

  /** @param {Picture} picture */
  function update(picture) {
    const at = page.param("at");
    slider.disabled = !picture.HistorySince;
    slider.min = unixSeconds(picture.HistorySince);
    slider.max = unixSeconds(picture.HistoryUntil);
    slider.value = at || slider.max;
    oldest.textContent = picture.HistorySince && clock(picture.HistorySince);
    span.textContent = `${clock(picture.Since)} – ${clock(picture.Until)}`;
    slider.ariaValueText = at ? span.textContent : "Live";
    live.ariaPressed = String(!at);
  }

  return { element: h("div", { class: "row timeline" }, oldest, slider, span, length, live), update };
}
