/** Forms and their fields. */

import { h, redraw, stateful } from "./dom.js";
import { Overridable, wordedFor } from "./refusals.js";
import { button, notice } from "./widgets.js";

/** @import { Child } from "./dom.js" */
/** @import { Override } from "./refusals.js" */
/** @import { Page } from "./router.js" */
/** @typedef {Record<string, string>} Values */
/** @typedef {(values: Values, override?: Override) => unknown} Submit */

/**
 * @typedef {object} FieldOptions
 * @property {string | number | boolean} [value]
 * @property {Child} [hint]
 * @property {string} [api] Its names in the API. An error shows the label in place of a path with one.
 * @property {string} [type]
 * @property {string} [placeholder]
 * @property {boolean} [required]
 * @property {boolean} [readonly]
 * @property {number} [rows] Makes a text area.
 * @property {string[] | Values} [options] Makes a select: its values, or their titles by value.
 * @property {string[]} [suggestions]
 * @property {"draft"} [class] A link asks before it discards what was typed here.
 */

let fieldCount = 0;

/**
 * @param {string} label
 * @param {string} name
 * @param {FieldOptions} [settings]
 */
export function field(label, name, { value = "", hint, api, options, suggestions, ...rest } = {}) {
  const id = `field-${++fieldCount}`;
  const common = {
    ...rest,
    id,
    name,
    "data-api": api,
    autocomplete: "off",
    spellcheck: "false",
    "aria-describedby": hint ? `${id}-hint` : null,
  };

  function control() {
    if (options) {
      const pairs = Array.isArray(options)
        ? options.map((option) => [option, option])
        : Object.entries(options);
      return h(
        "select",
        common,
        pairs.map(([option, title]) => h("option", { value: option, selected: option === value }, title)),
      );
    }
    if (rest.rows) return h("textarea", common, String(value));
    if (rest.type === "checkbox") return h("input", { ...common, checked: Boolean(value) });
    return h("input", {
      ...common,
      value,
      list: suggestions && `${id}-list`,
      step: rest.type === "number" && "any",
    });
  }

  return h(
    "div",
    { class: "field" },
    h("label", { for: id }, label),
    control(),
    suggestions &&
      h(
        "datalist",
        { id: `${id}-list` },
        suggestions.map((suggestion) => h("option", { value: suggestion })),
      ),
    hint && h("small", { id: `${id}-hint`, class: "muted" }, hint),
  );
}

/** @param {HTMLFormElement} element */
export function valuesOf(element) {
  return /** @type {Values} */ (Object.fromEntries(new FormData(element)));
}

/**
 * A form. If `submit` throws, the form shows the error and keeps the input. After an `Overridable`, it offers
 * to submit the same input with its `override`.
 * @param {string} label
 * @param {Submit} submit
 * @param {...Child} children
 */
export function form(label, submit, ...children) {
  const problem = h("div", { role: "alert" });
  const element = h(
    "form",
    { class: "stack" },
    children,
    problem,
    h("div", { class: "row" }, h("button", { class: "primary" }, label)),
  );

  /** @param {Override} [override] */
  async function run(override) {
    if (element.ariaBusy) return;
    element.ariaBusy = "true";
    redraw(problem);
    try {
      await submit(valuesOf(element), override);
    } catch (error) {
      const offer =
        error instanceof Overridable &&
        button(error.label, () => run({ ...override, ...error.override }), "danger");
      redraw(
        problem,
        notice(offer ? "warn" : "bad", wordedFor(error, element), offer && h("div", {}, offer)),
      );
    } finally {
      element.ariaBusy = null;
    }
  }

  element.onsubmit = (event) => {
    event.preventDefault();
    run();
  };
  element.oninput = () => problem.querySelector("button")?.remove(); // the offer was for other input
  element.onkeydown = (event) => {
    const isSearch = event.target instanceof HTMLInputElement && event.target.type === "search";
    if (isSearch && event.key === "Enter") event.preventDefault();
  };
  return stateful(element);
}

/**
 * A search box that stores its text in the page's URL.
 * @param {Page} page
 * @param {string} label
 * @param {() => unknown} changed
 */
export function searchBox(page, label, changed, name = "q") {
  const box = h("input", {
    type: "search",
    "aria-label": label,
    placeholder: label,
    value: page.param(name),
  });
  box.oninput = () => {
    page.remember({ [name]: box.value });
    changed();
  };
  return box;
}

/**
 * The lines of a text area that are not blank.
 * @param {string} text
 */
export function lines(text) {
  return text
    .split("\n")
    .map((line) => line.trim())
    .filter(Boolean);
}
