/** Tables: a plain one, and one that searches, sorts and pages. */

import { h, redraw, stateful } from "./dom.js";
import { searchBox } from "./form.js";
import { count } from "./format.js";
import { empty } from "./widgets.js";

/** @import { Child } from "./dom.js" */
/** @import { Page } from "./router.js" */

/**
 * @template Row
 * @typedef {object} Column
 * @property {string} title
 * @property {(row: Row) => string | number} [value] What the table sorts and searches by.
 * @property {(row: Row) => Child} [cell] What the table shows. The default is the value.
 * @property {boolean} [numeric]
 * @property {boolean} [optional] The table leaves the column out while no row has a value.
 */

/**
 * `order` sorts in place of the value. The worst state has the least.
 * @template Row
 * @typedef {Column<Row> & {order?: (row: Row) => number}} SortedColumn
 */

const PAGE_ROWS = 100;
const COLLATOR = new Intl.Collator("en", { numeric: true });

/**
 * @param {string | number} a
 * @param {string | number} b
 */
export function compare(a, b) {
  return typeof a === "number" && typeof b === "number" ? a - b : COLLATOR.compare(String(a), String(b));
}

/** @param {Column<any>} column */
const plainHeader = (column) => h("th", { scope: "col", class: column.numeric && "numeric" }, column.title);

/**
 * The value of the first column identifies a row for `redraw`.
 * @template Row
 * @param {string} label
 * @param {Column<Row>[]} columns
 * @param {readonly Row[]} rows
 */
export function grid(label, columns, rows, header = plainHeader) {
  const lines = rows.map((row) =>
    h(
      "tr",
      { "data-key": columns[0].value?.(row) },
      columns.map((column) =>
        h("td", { class: column.numeric && "numeric" }, (column.cell ?? column.value)?.(row)),
      ),
    ),
  );
  return h(
    "div",
    { class: "table", role: "group", "aria-label": label, tabindex: 0 },
    h(
      "table",
      { "aria-label": label },
      h("thead", {}, h("tr", {}, columns.map(header))),
      h("tbody", {}, lines),
    ),
  );
}

/**
 * One page of `rows`, with the buttons that lead to the others.
 * @template Row
 * @param {string} label
 * @param {readonly Row[]} rows
 * @param {number} size
 * @param {string} wanted The page's number, from 1.
 * @param {(number: string) => void} turn
 */
export function paged(label, rows, size, wanted, turn) {
  const last = Math.ceil(rows.length / size);
  const number = Math.max(1, Math.min(parseInt(wanted) || 1, last));
  const [start, end] = [(number - 1) * size, Math.min(number * size, rows.length)];
  /**
   * @param {string} word
   * @param {number} to
   */
  const step = (word, to) =>
    h(
      "button",
      { type: "button", "aria-disabled": String(to < 1 || to > last), onclick: () => turn(String(to)) },
      word,
    );
  const pager =
    last > 1 &&
    h(
      "div",
      { class: "row muted", role: "group", "aria-label": `Pages of ${label}` },
      step("Previous", number - 1),
      step("Next", number + 1),
      `${label} ${count(start + 1)} to ${count(end)} of ${count(rows.length)}`,
    );
  return { shown: rows.slice(start, end), pager };
}

/**
 * With `search`, the table has a search box, and keeps its state in that page's address.
 * @template [Row=any]
 * @param {{label: string, columns: SortedColumn<Row>[], empty: Child, search?: Page}} options
 */
export function table({ label, columns, empty: reason, search }) {
  const state = { sort: search?.param("sort") ?? "", page: search?.param("page") ?? "" };
  const body = h("div", { class: "stack" });
  /** @type {readonly Row[]} */
  let all = [];

  /** @param {Partial<typeof state>} changes */
  function change(changes) {
    Object.assign(state, changes);
    search?.remember(state);
    update(all);
  }

  /** @param {Column<Row>} column */
  function header(column) {
    if (!column.value) return plainHeader(column);
    const [up, down] = [column.title, `-${column.title}`];
    const [first, second] = column.numeric ? [down, up] : [up, down];
    const order = (state.sort === up && "ascending") || (state.sort === down && "descending");
    const onclick = () => change({ sort: state.sort === first ? second : first, page: "" });
    return h(
      "th",
      { scope: "col", class: column.numeric && "numeric", "aria-sort": order },
      h("button", { type: "button", onclick }, column.title),
    );
  }

  function matching() {
    const text = search?.param("q").trim().toLowerCase();
    const words = columns.filter((column) => !column.numeric);
    const rows = all.filter(
      (row) =>
        !text ||
        words.some((column) =>
          String(column.value?.(row) ?? "")
            .toLowerCase()
            .includes(text),
        ),
    );
    const sorted = columns.find((column) => column.title === state.sort.replace(/^-/, ""));
    const value = sorted?.order ?? sorted?.value;
    const sign = state.sort.startsWith("-") ? -1 : 1;
    return value ? rows.sort((a, b) => sign * compare(value(a), value(b))) : rows;
  }

  /** @param {readonly Row[]} rows */
  function update(rows) {
    all = rows;
    const { shown, pager } = paged(label, matching(), PAGE_ROWS, state.page, (page) => change({ page }));
    const filled = columns.filter((column) => !column.optional || all.some((row) => column.value?.(row)));
    if (shown.length) redraw(body, grid(label, filled, shown, header), pager);
    else redraw(body, empty(all.length ? "Nothing matches the search." : reason));
  }

  const box = search && searchBox(search, `Search ${label.toLowerCase()}`, () => change({ page: "" }));
  return { element: stateful(h("div", { class: "stack" }, box, body)), update };
}
