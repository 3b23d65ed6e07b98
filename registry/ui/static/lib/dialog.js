/** Modal dialogs. The browser keeps the focus inside, and returns it afterwards. */

import { h } from "./dom.js";
import { form } from "./form.js";
import { messageOf } from "./format.js";
import { button, toast } from "./widgets.js";

/** @import { Child } from "./dom.js" */

/**
 * A form that stays open until `submit` succeeds or the user cancels. A request that is under way cannot be
 * taken back, so Cancel then does nothing. If the browser closes the dialog anyway, the result still counts.
 * @param {string} title It names the object, and its version if it has one.
 * @param {string} label
 * @param {import("./form.js").Submit} submit
 * @param {...Child} children
 * @returns {Promise<boolean>} Whether `submit` succeeded.
 */
export async function dialog(title, label, submit, ...children) {
  const element = h("dialog", { "aria-label": title }, h("h2", {}, title));
  const cancel = button("Cancel", () => body.ariaBusy || element.close());
  const progress = h("span", { role: "status", class: "muted" });
  let succeeded = Promise.resolve(false);

  /** @type {(...given: Parameters<import("./form.js").Submit>) => Promise<void>} */
  async function attempt(values, override) {
    cancel.ariaDisabled = "true";
    progress.textContent = "Waiting for the server…";
    try {
      await submit(values, override);
      element.close();
    } catch (error) {
      if (!element.open) toast(`${title}: ${messageOf(error)}`, "bad");
      throw error;
    } finally {
      cancel.ariaDisabled = null;
      progress.textContent = "";
    }
  }

  const body = form(
    label,
    (values, override) => {
      const pending = attempt(values, override);
      succeeded = pending.then(
        () => true,
        () => false,
      );
      return pending;
    },
    children,
  );
  body.lastElementChild?.append(cancel, progress);
  cancel.autofocus = !body.querySelector("[name]"); // so a second Enter confirms nothing
  element.append(body);
  element.oncancel = (event) => {
    if (body.ariaBusy) event.preventDefault();
  };
  await show(element);
  return succeeded;
}

/**
 * A dialog that shows information and has only a Close button.
 * @param {string} title
 * @param {...Child} children
 */
export async function inform(title, ...children) {
  const close = h("form", { method: "dialog" }, h("button", {}, "Close"));
  await show(
    h("dialog", { "aria-label": title }, h("h2", {}, title), h("div", { class: "stack" }, children, close)),
  );
  return false;
}

/**
 * @param {HTMLDialogElement} element
 * @returns {Promise<void>} Resolves when it has closed.
 */
function show(element) {
  document.body.append(element);
  element.showModal();
  return new Promise((resolve) => {
    element.onclose = () => {
      element.remove();
      resolve();
    };
  });
}

/**
 * @param {string} title
 * @param {Child} text
 * @param {string} label
 * @param {() => unknown} action
 */
export function confirm(title, text, label, action) {
  return dialog(title, label, action, h("p", {}, text));
}
