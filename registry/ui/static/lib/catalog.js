/** The catalog's list of services. */

import { get } from "./api.js";
import { partOf } from "./hidden.js";

/**
 * @typedef {object} Summary
 * @property {string} Name
 * @property {string} [Kind]
 * @property {string[] | null} Tags
 * @property {number} InstanceCount
 * @property {boolean} ConnectedWithProxy
 * @property {boolean} ConnectedWithGateway
 */

export const LIST_POLL_MS = 10_000; // whole lists are large, and seldom change

/** The readable services, without their sidecars. */
export async function listServices() {
  /** @type {Summary[]} */
  const all = await get("internal/ui/services");
  return partOf(
    all,
    all.filter((service) => service.Kind !== "connect-proxy"),
  );
}
