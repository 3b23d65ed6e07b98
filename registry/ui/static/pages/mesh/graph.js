/** Draws the picture that the server laid out. The whole graph is one tab stop. */

import { h, redraw, stateful, svg } from "../../lib/dom.js";
import { millis, percent, rate } from "../../lib/format.js";
import { isSick, TONES } from "../../lib/traffic.js";
import { icon, SHAPES } from "../../lib/widgets.js";
import { find, neighbour } from "./picture.js";
import { Viewport } from "./viewport.js";

/** @import { Arrow, Box, Picture } from "./picture.js" */

const CROWD = 20; // among more edges, the healthy ones fade and lose their labels
const LABEL = { width: 90, height: 34 };
const ZOOM_STEP = 1.3;
const NAME_CHAR_PX = 7.6;
const LABEL_CHAR_PX = 6.6;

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
    const near = picture.Edges.filter((it) => !chosen || [it, it.from, it.to].includes(chosen));
    const crowded = picture.Edges.length > CROWD;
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
      const label = `${part.Name}: ${part.State}. ${part.Why}`;
      const attributes = {
        class: [...classes, TONES[part.State], isSick(part) && "sick"].filter(Boolean).join(" "),
        role: "button",
        "aria-label": label,
        "aria-pressed": String(part === chosen),
        "data-key": part.ID,
        tabindex: part === stop ? 0 : -1,
        onfocus: () => (cursor = part.ID),
        onclick: () => select(part === chosen ? "" : part.ID),
        onkeydown: (/** @type {KeyboardEvent} */ event) => press(event, part),
      };
      return svg("g", attributes, svg("title", {}, label), shapes);
    }

    /**
     * @param {KeyboardEvent} event
     * @param {Box | Arrow} part
     */
    function press(event, part) {
      const control = controls.find((it) => it.key === event.key);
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
    const layer = (/** @type {Arrow} */ it) => 2 * Number(labelled.includes(it)) + Number(isSick(it));
    const rise = (/** @type {Arrow} */ it) => Math.abs(it.from.Y - it.to.Y); // steep edges pass under labels
    const edges = picture.Edges.toSorted(
      (a, b) => layer(a) - layer(b) || rise(b) - rise(a) || (a.ID < b.ID ? -1 : 1),
    );
    redraw(
      scene,
      edges.map((it) =>
        item(
          it,
          ["edge", (chosen ? !near.includes(it) : crowded && !isSick(it)) && "faint"],
          edgeShapes(it, labelled.includes(it)),
        ),
      ),
      picture.Boxes.map((it) => item(it, ["box", it.Kind, it.Match && "match"], boxShapes(it))),
    );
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
  const element = h("div", { class: "graph" }, frame, hint, h("div", { class: "zoom" }, buttons));
  return { element: stateful(element), update, fit: () => viewport.fit() };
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
      (it) =>
        Math.abs(it.LabelX - edge.LabelX) < LABEL.width && Math.abs(it.LabelY - edge.LabelY) < LABEL.height,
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

/**
 * @param {string} state
 * @param {number} x
 * @param {number} y Of its centre.
 */
function mark(state, x, y) {
  return svg("path", {
    class: "mark",
    d: SHAPES[TONES[state]],
    transform: `translate(${x} ${y}) scale(.85) translate(-8 -8)`,
  });
}

/**
 * @param {Arrow} edge
 * @param {boolean} labelled
 */
function edgeShapes(edge, labelled) {
  const width = Math.min(3, 1.3 + Math.log10(1 + edge.RequestsPerSecond) / 2).toFixed(1);
  return [
    svg("path", { class: "halo", d: edge.Path }),
    svg("path", {
      class: "line",
      d: edge.Path,
      "stroke-width": width,
      "marker-end": `url(#arrow-${TONES[edge.State]})`,
    }),
    ...(labelled ? [edgeLabel(edge)] : []),
  ];
}

/** @param {Arrow} edge */
function edgeLabel(edge) {
  const sick = isSick(edge);
  const first = sick ? edge.State : rate(edge.RequestsPerSecond);
  let second = edge.P99Ms ? `p99 ${millis(edge.P99Ms)}` : edge.State;
  if (sick) second = TONES[edge.State] === "denied" ? rate(edge.RequestsPerSecond) : percent(edge.ErrorRate);
  const width = Math.max(first.length + (sick ? 3 : 0), second.length) * LABEL_CHAR_PX + 8;
  return svg(
    "g",
    { class: "label", transform: `translate(${edge.LabelX} ${edge.LabelY})` },
    svg("rect", { x: -width / 2, y: -LABEL.height / 2, width, height: LABEL.height, rx: 7 }),
    sick && mark(edge.State, 13 - width / 2, -7),
    svg("text", { class: "name", x: sick ? 8 : 0, y: -3 }, first),
    svg("text", { y: 11 }, second),
  );
}

/** @param {Box} box */
function boxShapes(box) {
  const { X: x, Y: y, Width: width, Height: height } = box;
  const middle = y + height / 2;
  const instances = box.Instances ? ` · ${box.Passing} of ${box.Instances} up` : "";
  return [
    svg("rect", { x, y, width, height, rx: 10 }),
    svg("circle", { cx: x + 21, cy: middle, r: 12 }),
    mark(box.State, x + 21, middle),
    svg(
      "text",
      { class: "name", x: x + 40, y: middle - 3 },
      shorten(box.Name, Math.floor((width - 46) / NAME_CHAR_PX)),
    ),
    svg("text", { x: x + 40, y: middle + 13 }, box.State + (box.Kind === "folded" ? "" : instances)),
  ];
}

/**
 * Cuts out the middle, because similar names differ at either end.
 * @param {string} name
 * @param {number} length
 */
function shorten(name, length) {
  const half = Math.floor((length - 1) / 2);
  return name.length > length ? `${name.slice(0, half)}…${name.slice(-half)}` : name;
}
