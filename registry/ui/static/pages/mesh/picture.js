/** The response of `mesh/picture`, and keyboard navigation through it. */

import { rank } from "../../lib/traffic.js";

/** @import { Census, Coverage, Edge, Onset, Verdict } from "../../lib/traffic.js" */

/** @typedef {{X: number, Y: number, Width: number, Height: number, Column: number}} Place */
/** @typedef {Census & Onset & {RequestsPerSecond: number}} Load */
/** @typedef {Verdict & {ID: string, Name: string, Count: number}} Part */
/** @typedef {Part & Place & Load & {Kind: "service" | "folded" | "hidden", Match: boolean, Members: string[]}} Box */
/** @typedef {Part & Edge & {Path: string, LabelX: number, LabelY: number, from: Box, to: Box}} Arrow */

/**
 * @typedef {object} Drawing
 * @property {Box[]} Boxes By column, then row.
 * @property {Arrow[]} Edges Worst first.
 * @property {number} Width
 * @property {number} Height
 * @property {"right" | "down"} Direction The direction in which calls run.
 * @property {boolean} Small Whether each label has a place of its own, and the layout fits the given width.
 * @property {string} Empty Why there are no boxes.
 * @property {Record<"Services" | "Edges" | "Folded" | "EdgesNotDrawn", number> & {States: Record<string,
 * number>}} Totals
 */
/** @typedef {Drawing & Coverage} Picture */

/**
 * Gives each edge its two boxes, an id and a name.
 * @param {Picture} picture
 */
export function connect(picture) {
  const boxes = Object.fromEntries(picture.Boxes.map((box) => [box.ID, box]));
  for (const edge of picture.Edges) {
    edge.from = boxes[edge.Source];
    edge.to = boxes[edge.Destination];
    edge.ID = `${edge.Source} ${edge.Destination}`;
    edge.Name = `${edge.from.Name} → ${edge.to.Name}`;
    if (isFolded(edge)) edge.Rule = null; // no single rule decides a sum of edges
  }
  picture.Edges.sort((a, b) => rank(a) - rank(b));
  return picture;
}

/** @param {Arrow} edge */
export const isFolded = (edge) => edge.from.Kind === "folded" || edge.to.Kind === "folded";

/**
 * @param {Picture} picture
 * @param {string} id
 */
export function find(picture, id) {
  return [...picture.Boxes, ...picture.Edges].find((part) => part.ID === id);
}

/**
 * Where an arrow key leads. Left and right follow the calls, by the worst edge. Up and down pass through all
 * boxes, or all edges. In a picture that runs downwards, the two pairs of keys change places.
 * @param {Picture} picture
 * @param {Box | Arrow} part
 * @param {string} key
 * @returns {Box | Arrow | undefined}
 */
export function neighbour({ Boxes, Edges, Direction }, part, key) {
  const isEdge = "from" in part;
  const [forward, back, next] =
    Direction === "down" ? ["ArrowDown", "ArrowUp", "ArrowRight"] : ["ArrowRight", "ArrowLeft", "ArrowDown"];
  const place = (/** @type {Box} */ box) => Boxes.indexOf(box);
  if (key === forward) return isEdge ? part.to : Edges.find((edge) => edge.from === part);
  if (key === back) return isEdge ? part.from : Edges.find((edge) => edge.to === part);
  /** @type {(Box | Arrow)[]} */
  const line = isEdge
    ? Edges.toSorted((a, b) => place(a.from) - place(b.from) || place(a.to) - place(b.to))
    : Boxes;
  return line[line.indexOf(part) + (key === next ? 1 : -1)];
}
