/** Input that may hold secrets. A tab keeps it over a reload, but no link or later session gets it. */

import { sessionEnd, sessionHeaders } from "./session.js";

const NAME = `weft-private ${import.meta.url}`;
const owner = sessionHeaders()["X-Weft-Session"];

/** @type {{owner: string, id: string, values: Record<string, string>} | null} */
let kept = null;
try {
  kept = JSON.parse(sessionStorage.getItem(NAME) ?? "null");
  sessionEnd.addEventListener("abort", forget);
  if (kept?.owner !== owner) forget();
} catch {
  // The browser blocks storage for this site.
}

function forget() {
  kept = null;
  sessionStorage.removeItem(NAME);
}

/**
 * Replaces what the tab has kept. Returns an id for the page's URL.
 * @param {Record<string, string>} values
 */
export function keepPrivate(values) {
  kept = { owner, id: Date.now().toString(36), values };
  sessionStorage.setItem(NAME, JSON.stringify(kept));
  return kept.id;
}

/** @param {string} id */
export const privateValues = (id) => (kept?.id === id ? kept.values : null);
