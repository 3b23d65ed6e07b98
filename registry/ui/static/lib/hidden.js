/** Which answers the token's rights have cut short. A page must not take their silence for "none". */

import { byId, h, redraw } from "./dom.js";
import { isAnonymous } from "./session.js";
import { notice } from "./widgets.js";

/** @type {WeakSet<object>} */
const partial = new WeakSet();

/**
 * Remembers an answer that lacks something, and says so above the page. The server does not tell a user without a
 * token whether it hides anything, so each of their answers may lack something.
 * @param {unknown} answer
 * @param {Headers} headers
 */
export async function noteHidden(answer, headers) {
  const anonymous = await isAnonymous();
  if (!anonymous && !headers.has("X-Consul-Results-Filtered-By-ACLs")) return;
  if (answer instanceof Object) partial.add(answer);
  const text = anonymous
    ? "You are not signed in. Lists and counts leave out whatever needs a token."
    : "Your token may not read everything. Lists and counts leave out what is hidden from it.";
  redraw(byId("hidden"), notice("denied", text));
}

export const forgetHidden = () => redraw(byId("hidden"));

/** @param {object | null} answer */
export const isPartial = (answer) => answer !== null && partial.has(answer);

/**
 * Returns `part`, which lacks something if `answer` does.
 * @template {object} T
 * @param {object} answer
 * @param {T} part
 */
export function partOf(answer, part) {
  if (partial.has(answer)) partial.add(part);
  return part;
}

/**
 * What to show for an empty list or a count of 0.
 * @param {object} answer
 * @param {string} word Such as "none". It is true only if the answer is whole.
 */
export const absent = (answer, word) =>
  isPartial(answer) ? h("span", { class: "muted" }, "not visible") : word;
