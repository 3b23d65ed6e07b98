/** What a box, an edge and its label look like. No text leaves its rectangle, whatever the font. */

import { svg } from "../../lib/dom.js";
import { bytes, count, millis, percent, plural, rate } from "../../lib/format.js";
import { moment } from "../../lib/moment.js";
import { isSick, lostShare, TONES } from "../../lib/traffic.js";
import { SHAPES } from "../../lib/widgets.js";

/** @import { Arrow, Box } from "./picture.js" */

export const LABEL = { width: 96, height: 34 }; // the space that the layout reserves
const FONTS = { name: "600 14px", strong: "600 12px", plain: "12px" }; // as in pictures.css
const FAMILY = getComputedStyle(document.body).fontFamily;
const MARK_PX = 16;
const PADDING_PX = 5;
const ruler = /** @type {CanvasRenderingContext2D} */ (document.createElement("canvas").getContext("2d"));

/**
 * @param {string} text
 * @param {keyof typeof FONTS} font
 */
function measure(text, font) {
  ruler.font = `${FONTS[font]} ${FAMILY}`;
  return ruler.measureText(text).width;
}

/**
 * A line of text, condensed if it is wider than `room`.
 * @param {string} text
 * @param {keyof typeof FONTS} font
 * @param {number} x
 * @param {number} y
 * @param {number} room
 */
function line(text, font, x, y, room) {
  const condensed = measure(text, font) > room && { textLength: room, lengthAdjust: "spacingAndGlyphs" };
  return svg("text", { class: font !== "plain" && "name", x, y, ...condensed }, text);
}

/**
 * @param {string} state
 * @param {number} x
 * @param {number} y The mark's vertical centre.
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
export function edgeShapes(edge, labelled) {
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

/**
 * The two lines of a label.
 * @param {Arrow} edge
 */
function caption(edge) {
  const { State: state, RequestsPerSecond: perSecond } = edge;
  const open = edge.Open > 0 && `${count(edge.Open)} open`;
  if (TONES[state] === "denied") return [state, (!perSecond && open) || rate(perSecond)];
  if (state === "forbidden") return [state, `${count(edge.Forbidden)} passed`];
  if (isSick(edge)) {
    if (lostShare(edge)) return [state, percent(lostShare(edge))];
    if (edge.Waits?.Unusual) return [state, `${count(edge.Waits.Unusual)} blocked`];
    return [state, edge.Waiting ? `${count(edge.Waiting)} waiting` : "no answer"];
  }
  const wait = edge.Waits?.P99Ms && `wait ${millis(edge.Waits.P99Ms)}`;
  if (open && !perSecond)
    return [plural(edge.Open, "connection"), wait || bytes(edge.RequestBytes + edge.ResponseBytes)];
  return [rate(perSecond), wait || (edge.P99Ms ? `p99 ${millis(edge.P99Ms)}` : open || state)];
}

/** @param {Arrow} edge */
function edgeLabel(edge) {
  const [first, second] = caption(edge);
  const indent = isSick(edge) ? MARK_PX : 0;
  const room = LABEL.width - 2 * PADDING_PX;
  const firstWidth = Math.min(room, indent + measure(first, "strong"));
  const width = Math.max(firstWidth, Math.min(room, measure(second, "plain"))) + 2 * PADDING_PX;
  return svg(
    "g",
    { class: "label", transform: `translate(${edge.LabelX} ${edge.LabelY})` },
    svg("rect", { x: -width / 2, y: -LABEL.height / 2, width, height: LABEL.height, rx: 7 }),
    indent > 0 && mark(edge.State, (MARK_PX - firstWidth) / 2 - 2, -7),
    line(first, "strong", indent / 2, -3, room - indent),
    line(second, "plain", 0, 12, room),
  );
}

/** @param {Box} box */
export function boxShapes(box) {
  const { X: x, Y: y, Width: width, Height: height } = box;
  const middle = y + height / 2;
  const room = width - 44;
  return [
    svg("rect", { x, y, width, height, rx: 10 }),
    svg("circle", { cx: x + 20, cy: middle, r: 12 }),
    mark(box.State, x + 20, middle),
    line(box.Kind === "hidden" ? bare(box.Name) : shorten(box.Name, room), "name", x + 38, middle - 3, room),
    line(summary(box), "plain", x + 38, middle + 13, room),
  ];
}

/** @param {string} name Such as "(hidden callers)", which is too long for a box. */
const bare = (name) => name.slice("(hidden ".length, -1);

/** @param {Box} box */
function summary(box) {
  if (box.Kind === "hidden") return "hidden from you";
  if (box.Origin) return "failures begin here";
  const hasCensus = box.Instances && !box.InstancesHidden && box.Kind === "service" && !moment().at;
  return hasCensus ? `${box.State} · ${box.Healthy}/${box.Instances} healthy` : box.State;
}

/**
 * Cuts out the middle, because similar names differ at either end.
 * @param {string} name
 * @param {number} room
 */
function shorten(name, room) {
  const share = (1.15 * room) / measure(name, "name"); // slightly condensed text is still readable
  const half = Math.floor((name.length * share - 1) / 2);
  return share < 1 ? `${name.slice(0, half)}…${name.slice(-half)}` : name;
}
