/** Modal dialogs. The browser keeps the focus inside, and returns it afterwards. */

import { h } from "./dom.js";
import { form } from "./form.js";
import { button } from "./widgets.js";

/** @import { Child } from "./dom.js" */
/** @import { Values } from "./form.js" */

/**
 * A form that stays open until `submit` succeeds or the user cancels.
 * @param {string} title
 * @param {string} label
 * @param {(values: Values) => unknown} submit
 * @param {...Child} children
 * @returns {Promise<boolean>} Whether `submit` succeeded.
 */
export function dialog(title, label, submit, ...children) {
  const element = h("dialog", { "aria-label": title }, h("h2", {}, title));
  const body = form(
    label,
    async (values) => {
      await submit(values);
      element.close("done");
    },
    children,
  );
  body.lastElementChild?.append(button("Cancel", () => element.close()));
  element.append(body);
  return show(element);
}

/**
 * A dialog that shows information and has only a Close button.
 * @param {string} title
 * @param {...Child} children
 */
export function inform(title, ...children) {
  const close = h("form", { method: "dialog" }, h("button", {}, "Close"));
  return show(
    h("dialog", { "aria-label": title }, h("h2", {}, title), h("div", { class: "stack" }, children, close)),
  );
}

/**
 * @param {HTMLDialogElement} element
 * @returns {Promise<boolean>}
 */
function show(element) {
  document.body.append(element);
  element.showModal();
  return new Promise((resolve) => {
    element.onclose = () => {
      element.remove();
      resolve(element.returnValue === "done");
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
