/** The canaries of the API, and their state in a word. */

import { get } from "./api.js";
import { badge } from "./widgets.js";

/** @typedef {{Time: string, Event: string, Weight?: number, Reason?: string}} CanaryEvent */
/** @typedef {{Requests: number, ErrorRate: number, P99Ms: number}} Figures */
/**
 * @typedef {object} Canary
 * @property {string} Name
 * @property {string} [Version]
 * @property {string} [ServiceSubset]
 * @property {number[]} Steps
 * @property {number} Weight
 * @property {number} [LeastWeight]
 * @property {number} [MostWeight]
 * @property {boolean} [Stuck]
 * @property {string[]} [Commands]
 * @property {number} ModifyIndex
 * @property {number} [MaxErrorPercent]
 * @property {string} [MaxP99]
 * @property {{Phase?: string, Losers?: string[], History?: CanaryEvent[]}} [Status]
 * @property {Figures & {Old?: Figures, Waiting: number, Next: string}} [Live]
 */

/** @type {Record<string, import("./widgets.js").Tone>} */
const TONES = { stuck: "bad", running: "info", paused: "warn", promoted: "good", "rolled-back": "bad" };

/**
 * @param {string} [service]
 * @returns {Promise<Canary[]>}
 */
export const listCanaries = (service) => get("mesh/canaries", { service });

/** @param {Canary} [canary] The new version, as its user has named it. */
export const candidateOf = (canary) => canary?.Version ?? canary?.ServiceSubset;

/** @param {Canary} canary */
export const stateOf = (canary) => (canary.Stuck ? "stuck" : (canary.Status?.Phase ?? "running"));

/** @param {Canary} canary */
export const canaryBadge = (canary) => badge(TONES[stateOf(canary)] ?? "idle", stateOf(canary));

/** @param {Canary} canary Why it is in its state. */
export const reasonOf = (canary) => canary.Status?.History?.at(-1)?.Reason ?? "";
