/** Draws the picture that the server laid out. The whole graph is one tab stop. */

import { h, redraw, stateful, svg } from "../../lib/dom.js";
import { isSick, TONES } from "../../lib/traffic.js";
import { icon, SHAPES } from "../../lib/widgets.js";
import { find, neighbour } from "./picture.js";
import { boxShapes, edgeShapes, LABEL } from "./shapes.js";
import { Viewport } from "./viewport.js";

/** @import { Arrow, Box, Picture } from "./picture.js" */

const CROWD = 20; // if a large picture has more edges, its healthy edges fade and lose their labels
const ZOOM_STEP = 1.3;

/** @param {(id: string) => unknown} select */
export function graph(select) {
  const scene = svg("g");
  const frame = svg(
    "svg",
    { role: "application", "aria-label": "Service graph", "aria-describedby": "graph-keys" },
    arrowheads(),
    scene,
  );
  const viewport = new Viewport(frame, scene);
  const controls = [
    { key: "+", title: "Zoom in", shape: "M3 8h10M8 3v10", run: () => viewport.zoom(ZOOM_STEP) },
    { key: "-", title: "Zoom out", shape: "M3 8h10", run: () => viewport.zoom(1 / ZOOM_STEP) },
    { key: "0", title: "Fit", shape: "M2 6V2h4M10 2h4v4M14 10v4h-4M6 14H2v-4", run: () => viewport.fit() },
  ];
  let cursor = "";
  let revealed = "";

  /**
   * @param {Picture} picture
   * @param {string} selected
   */
  function update(picture, selected) {
    const chosen = find(picture, selected);
    const stop = find(picture, cursor) ?? chosen ?? picture.Edges.find(isSick) ?? picture.Boxes[0];
    const near = picture.Edges.filter((edge) => !chosen || [edge, edge.from, edge.to].includes(chosen));
    const crowded = !picture.Small && picture.Edges.length > CROWD;
    const labelled = withRoom([
      ...(near.length > CROWD ? near.filter(isSick) : near),
      ...(crowded ? [] : picture.Edges),
    ]);

    /**
     * @param {Box | Arrow} part
     * @param {(string | boolean)[]} classes
     * @param {SVGElement[]} shapes
     */
    function item(part, classes, shapes) {
      const label = `${part.Name}: ${part.State}. ${"Origin" in part && part.Origin ? "Failures begin here. " : ""}${part.Why}`;
      const attributes = {
        class: [...classes, TONES[part.State], isSick(part) && "sick"].filter(Boolean).join(" "),
        role: "button",
        "aria-pressed": String(part === chosen),
        "data-key": part.ID,
        tabindex: part === stop ? 0 : -1,
        onfocus: () => (cursor = part.ID),
        onclick: () => select(part === chosen ? "" : part.ID),
        onkeydown: (/** @type {KeyboardEvent} */ event) => press(event, part),
      };
      return svg("g", attributes, svg("title", {}, label), shapes); // the title is its name and its tooltip
    }

    /**
     * @param {KeyboardEvent} event
     * @param {Box | Arrow} part
     */
    function press(event, part) {
      const control = controls.find((candidate) => candidate.key === event.key);
      if (event.ctrlKey || event.metaKey || event.altKey) return;
      if (event.key.startsWith("Arrow")) moveTo(neighbour(picture, part, event.key) ?? part);
      else if (event.key === "Enter" || event.key === " ") select(part.ID);
      else if (control) control.run();
      else return;
      event.preventDefault();
    }

    /** @param {Box | Arrow} part */
    function moveTo(part) {
      cursor = part.ID;
      update(picture, selected);
      const element = /** @type {SVGElement} */ (scene.querySelector("[tabindex='0']"));
      element.focus({ preventScroll: true });
      viewport.reveal(element);
    }

    // Edges that matter come last, so they lie on top. The order does not follow the rates, which change.
    const layer = (/** @type {Arrow} */ edge) => 2 * Number(labelled.includes(edge)) + Number(isSick(edge));
    const rise = (/** @type {Arrow} */ edge) => Math.abs(edge.from.Y - edge.to.Y); // steep edges pass under labels
    const edges = picture.Edges.toSorted(
      (a, b) => layer(a) - layer(b) || rise(b) - rise(a) || (a.ID < b.ID ? -1 : 1),
    );
    redraw(
      scene,
      edges.map((edge) =>
        item(
          edge,
          ["edge", (chosen ? !near.includes(edge) : crowded && !isSick(edge)) && "faint"],
          edgeShapes(edge, labelled.includes(edge)),
        ),
      ),
      picture.Boxes.map((box) =>
        item(box, ["box", box.Kind, box.Match && "match", Boolean(box.Origin) && "origin"], boxShapes(box)),
      ),
    );
    frame.classList.toggle("small", picture.Small);
    viewport.resize(picture.Width, picture.Height);
    const pressed = scene.querySelector("[aria-pressed=true]");
    if (pressed && selected !== revealed && frame.isConnected) viewport.reveal(pressed);
    revealed = selected;
  }

  const buttons = controls.map(({ title, shape, run }) =>
    h("button", { "aria-label": title, title, onclick: run }, icon(shape)),
  );
  const hint = h(
    "small",
    { id: "graph-keys", class: "muted" },
    "Arrow keys follow the calls. Enter selects. + and − zoom.",
  );
  const element = h("div", { class: "graph" }, frame, hint);
  return {
    element: stateful(element),
    zoom: h("div", { class: "zoom" }, buttons),
    update,
    fit: () => viewport.fit(),
  };
}

/**
 * The edges whose label would not cover that of an earlier edge.
 * @param {Arrow[]} edges
 */
function withRoom(edges) {
  /** @type {Arrow[]} */
  const placed = [];
  for (const edge of edges) {
    const covers = placed.some(
      (other) =>
        Math.abs(other.LabelX - edge.LabelX) < LABEL.width &&
        Math.abs(other.LabelY - edge.LabelY) < LABEL.height,
    );
    if (!covers) placed.push(edge);
  }
  return placed;
}

function arrowheads() {
  const size = {
    markerUnits: "userSpaceOnUse",
    markerWidth: 10,
    markerHeight: 10,
    refX: 9,
    refY: 5,
    orient: "auto",
  };
  return svg(
    "defs",
    {},
    Object.keys(SHAPES).map((tone) =>
      svg("marker", { id: `arrow-${tone}`, class: tone, ...size }, svg("path", { d: "M0 0l10 5-10 5z" })),
    ),
  );
}
