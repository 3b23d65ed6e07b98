/** The server's refusals in the terms of a form. */

import { messageOf } from "./format.js";

const CHANGED = "Someone has changed this meanwhile, so nothing was done. Cancel, and open it again.";
const DECODING = /^Request decod\w+ failed: /; // Consul's clients expect these words
const QUOTE_OR_PATH = /(?<!\w)'[^']*'|"[^"]*"|(\w+(?:\.\w+|\[\d+\])*)/g;

/** @typedef {{accept?: string, force?: true}} Override `accept` is the id that the refusal has given. */

/** A refusal that the user may override. A form shows `label` on a button that submits it again. */
export class Overridable extends Error {
  /**
   * @param {string} message
   * @param {string} label
   * @param {Override} override
   */
  constructor(message, label, override) {
    super(message);
    this.label = label;
    this.override = override;
  }
}

/**
 * A handler for `catch`. It turns the refusal of a safeguard into the offer to override it.
 * @param {string} label Such as "Roll back anyway".
 */
export function offerOverride(label) {
  return (/** @type {import("./api.js").ApiError} */ error) => {
    const mayOverride = error.code === "needs_override" || error.code === "not_accepted";
    if (!mayOverride) throw error;
    const { problem, accept } = error.facts;
    throw new Overridable(
      `Nothing was done: ${problem.replace(/[^?]$/, "$&.")}`,
      label,
      accept ? { accept } : { force: true },
    );
  };
}

/**
 * An error's message, with the labels of the form's fields in place of the API's names. Quoted text is the
 * user's, and stays.
 * @param {unknown} error
 * @param {HTMLFormElement} form
 */
export function wordedFor(error, form) {
  if (error instanceof Error && "code" in error && error.code === "changed") return CHANGED;
  const labels = new Map();
  for (const control of form.querySelectorAll("[data-api]")) {
    const { dataset, labels: own } = /** @type {HTMLInputElement} */ (control);
    for (const name of dataset.api?.split(" ") ?? []) labels.set(name, own?.[0].textContent);
  }
  /** @type {(whole: string, path?: string) => string} */
  const relabel = (whole, path = "") =>
    labels.get(path.split(/\W+/).find((name) => labels.has(name))) ?? whole;
  return messageOf(error).replace(DECODING, "").replace(QUOTE_OR_PATH, relabel);
}
