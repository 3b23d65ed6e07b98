/** Hands a new secret to the user. It stays masked until the user asks, as screens are often shared. */

import { inform } from "./dialog.js";
import { h } from "./dom.js";
import { button, code } from "./widgets.js";

/** @import { Child } from "./dom.js" */

/** @type {(title: string, secret: string, ...notes: Child[]) => Promise<boolean>} */
export function handOver(title, secret, ...notes) {
  const status = h("span", { role: "status" });
  async function copy() {
    await navigator.clipboard.writeText(secret);
    status.textContent = "Copied.";
  }
  return inform(
    title,
    notes,
    isSecureContext && h("div", { class: "row" }, button("Copy the secret", copy), status),
    h("details", {}, h("summary", {}, "Show the secret"), code(secret)),
  );
}
