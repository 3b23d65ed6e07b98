/** The API's intentions, and the lookup of the intention that applies to a pair of services. */

import { badge } from "../../lib/widgets.js";

/**
 * A summary has no Permissions, Meta or ModifyIndex.
 * @typedef {object} Intention
 * @property {string} SourceName
 * @property {string} [SourcePeer]
 * @property {string} [SourceSamenessGroup]
 * @property {string} DestinationName
 * @property {"allow" | "deny" | ""} Action
 * @property {object[]} [Permissions]
 * @property {string} Description
 * @property {Record<string, string> | null} [Meta]
 * @property {number} Precedence
 * @property {number} [ModifyIndex]
 * @property {string} UpdatedAt
 */
/** @typedef {Intention & {Member: string}} OfMember A group's intention, for one source that it decides. */
/** @typedef {keyof typeof TONES} Action */
/**
 * @typedef {object} Listing The answer of `internal/ui/intention-summaries`.
 * @property {Intention[]} Intentions
 * @property {OfMember[]} [OfMembers]
 * @property {Action | null} Default
 * @property {Record<string, Action>} Defaults
 * @property {Record<string, string>} [Owners]
 */

const TONES = /** @type {const} */ ({
  allow: "good",
  audit: "warn",
  deny: "denied",
  "by request": "info",
  unknown: "idle",
});

/** @param {Intention} intention */
export function sourceOf(intention) {
  const place = intention.SourceSamenessGroup
    ? `group:${intention.SourceSamenessGroup}`
    : intention.SourcePeer;
  return place ? `${intention.SourceName}@${place}` : intention.SourceName;
}

/**
 * @param {string} source
 * @param {string} destination
 */
export const pairName = (source, destination) => `${source} → ${destination}`;

/** @param {Intention} intention */
export const nameOf = (intention) => pairName(sourceOf(intention), intention.DestinationName);

/**
 * @param {Intention} intention
 * @returns {Action}
 */
export const actionOf = (intention) => intention.Action || "by request";

/** @param {Action} action */
export const actionBadge = (action) => badge(TONES[action], action);

/**
 * Returns a function that finds, for a pair, the action in force, its rule, and its origin in words.
 * @param {Listing} listing
 */
export function decider({ Intentions, OfMembers = [], Default, Defaults }) {
  const inForce = new Map(Intentions.map((intention) => [nameOf(intention), intention]));
  for (const intention of OfMembers)
    inForce.set(pairName(intention.Member, intention.DestinationName), intention);
  const defaults = new Map(Object.entries(Defaults));

  /** @type {(source: string, destination: string) => {action: Action, origin: string, rule?: Intention}} */
  return (source, destination) => {
    const rule = deciding(inForce, source, destination);
    if (rule) return { action: actionOf(rule), origin: `by intention ${nameOf(rule)}`, rule };
    if (source.includes("@group:")) return { action: "unknown", origin: "see the rows of its members" };
    const byDefault = (destination !== "*" && defaults.get(destination)) || Default || "unknown";
    // A peer's service always needs an intention.
    return { action: source.includes("@") ? "deny" : byDefault, origin: "by default" };
  };
}

/**
 * The owner of the folder from which a destination's intentions are applied.
 * @param {Listing} listing
 * @param {string} destination
 */
export const ownerOf = ({ Owners = {} }, destination) =>
  Object.hasOwn(Owners, destination) ? Owners[destination] : "";

/**
 * A wildcard source stands for the services of one cluster: `*` for ours, `*@east` for a peer's.
 * @param {Map<string, Intention>} byName
 * @param {string} source
 * @param {string} destination
 */
function deciding(byName, source, destination) {
  const sources = [source, source.replace(/^[^@]*/, "*")];
  const matches = [destination, "*"].flatMap((to) =>
    sources.flatMap((from) => byName.get(pairName(from, to)) ?? []),
  );
  return matches.sort((a, b) => b.Precedence - a.Precedence).at(0);
}
