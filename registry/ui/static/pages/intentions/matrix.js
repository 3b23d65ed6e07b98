/** Callers in rows, destinations in columns, and the decision in each cell. The cells are one tab stop. */

import { h, redraw } from "../../lib/dom.js";
import { searchBox } from "../../lib/form.js";
import { may } from "../../lib/rights.js";
import { compare, paged } from "../../lib/table.js";
import { button, empty } from "../../lib/widgets.js";
import { actionBadge, decider, nameOf, ownerOf, pairName, sourceOf } from "./rules.js";

/** @import { Intention, Listing } from "./rules.js" */

const ROWS = 25;
const COLUMNS = 10;

/** @type {Record<string, [number, number]>} */
const MOVES = { ArrowUp: [-1, 0], ArrowDown: [1, 0], ArrowLeft: [0, -1], ArrowRight: [0, 1] };

/**
 * @param {import("../../lib/router.js").Page} page
 * @param {(source: string, destination: string) => unknown} edit
 */
export function matrix(page, edit) {
  const body = h("div", { class: "stack" });
  /** @type {Map<string, Intention>} */
  let rules = new Map();
  /** @type {Listing} */
  let listing = { Intentions: [], Default: null, Defaults: {} };
  let decide = decider(listing);
  /** @type {string[]} */
  let services = [];
  let drawings = 0;

  /**
   * @param {Listing} latest
   * @param {string[]} names
   */
  async function update(latest, names) {
    listing = latest;
    rules = new Map(listing.Intentions.map((intention) => [nameOf(intention), intention]));
    decide = decider(listing);
    services = names;
    await draw();
  }

  /** @param {Record<string, string>} state */
  function change(state) {
    page.remember(state);
    draw().catch((error) => page.fail(error));
  }

  /**
   * The names that match a search box, with the wildcard first.
   * @param {string[]} named
   * @param {string} box
   */
  function axis(named, box) {
    const text = page.param(box).trim().toLowerCase();
    return [...new Set(["*", ...[...services, ...named].sort(compare)])].filter((name) =>
      name.toLowerCase().includes(text),
    );
  }

  async function draw() {
    const drawing = ++drawings;
    const all = [...rules.values()];
    const destinations = axis(
      all.map((intention) => intention.DestinationName),
      "to",
    );
    const members = listing.OfMembers?.map((intention) => intention.Member) ?? [];
    const sources = axis([...all.map(sourceOf), ...members], "from");
    // Most cells of a large matrix are empty, so names with a rule come to the first page.
    const searched = new Set(page.param("from") ? sources : []);
    const reached = all
      .filter((intention) => searched.has(sourceOf(intention)))
      .map((intention) => intention.DestinationName);
    promote(destinations, COLUMNS, reached);
    const columns = paged("Destinations", destinations, COLUMNS, page.param("columns"), (columns) =>
      change({ columns, rows: "" }),
    );
    promote(
      sources,
      ROWS,
      all.filter((intention) => columns.shown.includes(intention.DestinationName)).map(sourceOf),
    );
    const rows = paged("Callers", sources, ROWS, page.param("rows"), (rows) => change({ rows }));
    const readable = await Promise.all(
      columns.shown.map((destination) => may("intention", destination, "read")),
    );
    if (drawing !== drawings) return;
    if (!sources.length || !destinations.length)
      return redraw(body, empty("No service that your token may read has such a name."));

    const head = h(
      "tr",
      {},
      h("th", { scope: "col" }, "Caller ↓ Destination →"),
      columns.shown.map((destination) => header("col", destination, ownerOf(listing, destination))),
    );
    const lines = rows.shown.map((from) =>
      h(
        "tr",
        { "data-key": from },
        header("row", from),
        columns.shown.map((to, at) => cell(from, to, readable[at])),
      ),
    );
    const grid = h(
      "table",
      { role: "grid", "aria-label": "Intentions", onkeydown: move },
      h("thead", {}, head),
      h("tbody", {}, lines),
    );
    const stop = body.querySelector("td [tabindex='0']");
    redraw(
      body,
      h("div", { class: "row spread" }, rows.pager, columns.pager),
      h("div", { class: "table matrix" }, grid),
    );
    (stop?.isConnected ? stop : body.querySelector("td button"))?.setAttribute("tabindex", "0");
  }

  /**
   * @param {string} source
   * @param {string} destination
   * @param {boolean} readable
   */
  function cell(source, destination, readable) {
    const pair = pairName(source, destination);
    // The owner of a caller sees its intentions too, and a pair's own intention beats all others.
    const { action, origin } =
      readable || rules.has(pair)
        ? decide(source, destination)
        : { action: /** @type {const} */ ("unknown"), origin: "your token may not read it" };
    const control = button(actionBadge(action), () => edit(source, destination));
    control.title = control.ariaLabel = `${pair}: ${action}, ${origin}`;
    control.tabIndex = -1;
    return h("td", { "data-key": destination, class: rules.has(pair) ? "exact" : "inherited" }, control);
  }

  const search = () => change({ rows: "", columns: "" });
  const legend = h(
    "small",
    { class: "muted" },
    "A filled cell has its own intention. The others follow a group, a wildcard or the default policy.",
  );
  const tools = h(
    "div",
    { class: "row" },
    searchBox(page, "Search callers", search, "from"),
    searchBox(page, "Search destinations", search, "to"),
    legend,
  );
  return { element: h("div", { class: "stack" }, tools, body), update };
}

/**
 * @param {"row" | "col"} scope
 * @param {string} name
 * @param {string} [owner] Of the folder that has the intentions of this column.
 */
function header(scope, name, owner) {
  const remark = owner && h("small", { class: "remark" }, `owned by ${owner}`);
  return h("th", { scope }, name === "*" ? "All services (*)" : name, remark);
}

/**
 * Moves `first` to the front, if `names` fill more than a page.
 * @param {string[]} names
 * @param {number} size
 * @param {string[]} first
 */
function promote(names, size, first) {
  const wanted = new Set(["*", ...first]);
  if (names.length > size) names.sort((a, b) => Number(wanted.has(b)) - Number(wanted.has(a)));
}

/** @param {KeyboardEvent & {target: HTMLElement, currentTarget: HTMLTableElement}} event */
function move(event) {
  const [row, cell] = [event.target.closest("tr"), event.target.closest("td")];
  if (!row || !cell || event.altKey || !(event.key in MOVES)) return;
  event.preventDefault();
  const [down, right] = MOVES[event.key];
  const next =
    event.currentTarget.rows[row.rowIndex + down]?.cells[cell.cellIndex + right]?.querySelector("button");
  if (!next) return;
  for (const cellButton of event.currentTarget.querySelectorAll("button"))
    cellButton.tabIndex = cellButton === next ? 0 : -1;
  next.focus();
}
