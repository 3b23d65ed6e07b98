/** URLs and the page lifecycle. All pages have the same path depth, and keep their state in the query. */

import { ApiError, queryString } from "./api.js";
import { setTitle } from "./cluster.js";
import { confirm } from "./dialog.js";
import { byId, h, nodes, redraw } from "./dom.js";
import { clock, messageOf } from "./format.js";
import { forgetHidden } from "./hidden.js";
import { moment, retimeLinks, showMoment } from "./moment.js";
import { Poll } from "./poll.js";
import { sessionEnd } from "./session.js";

/** @import { Query } from "./api.js" */
/** @import { Child } from "./dom.js" */

const BASE = new URL("../", import.meta.url);
const POLL_MS = 2000;

/** One visit of one address. */
export class Page {
  name = location.pathname.slice(BASE.pathname.length);
  query = new URLSearchParams(location.search);
  /** Whether the page shows the time in its URL. Most pages show the present. */
  showsPast = false;
  #visit = new AbortController();
  /** Aborts when the user leaves. */
  signal = this.#visit.signal;
  /** @type {Poll[]} */
  #polls = [];
  #errorPage;

  /** @param {(error: unknown) => Child} errorPage */
  constructor(errorPage) {
    this.#errorPage = errorPage;
  }

  /** @param {string} name */
  param(name) {
    return this.query.get(name) ?? "";
  }

  /** The chosen time, for a request. The page then counts as one that shows it. */
  useMoment() {
    this.showsPast = true;
    showMoment(this);
    return moment();
  }

  /** @param {...Child} children */
  show(...children) {
    if (this.signal.aborted) return;
    byId("page").replaceChildren(...nodes(children));
    setTitle(document.querySelector("h1")?.textContent ?? this.name);
    showMoment(this);
  }

  /**
   * Stores state in the URL's query. An empty value removes the parameter.
   * @param {Record<string, string>} state
   */
  remember(state) {
    if (this.signal.aborted) return;
    for (const [name, value] of Object.entries(state)) {
      if (value) this.query.set(name, value);
      else this.query.delete(name);
    }
    history.replaceState(null, "", location.pathname + (this.query.size ? `?${this.query}` : ""));
    if (!("at" in state || "window" in state)) return;
    retimeLinks(BASE.href);
    showMoment(this);
  }

  /**
   * Runs `work` now and then repeatedly. Rejects if the first run fails; later failures show a banner.
   * @param {() => unknown} work
   */
  async poll(work, everyMs = POLL_MS) {
    const poll = new Poll(work, everyMs, this.signal, () => this.#report());
    this.#polls.push(poll);
    await poll.run();
    if (poll.error) throw poll.error;
  }

  /** Runs all polls now. */
  async refresh() {
    await Promise.all(this.#polls.map((poll) => poll.run()));
  }

  /** @param {unknown} error */
  fail(error) {
    if (this.signal.aborted) return;
    this.show(this.#errorPage(error));
    this.close();
  }

  close() {
    this.#visit.abort();
    forgetHidden();
    redraw(byId("moment"));
    redraw(byId("banner"));
    for (const dialog of document.querySelectorAll("dialog")) dialog.close();
    document.querySelector(".draft")?.classList.remove("draft"); // it stays in view until the next page is drawn
  }

  #report() {
    const failed = this.#polls.find((poll) => poll.error);
    if (!failed) return redraw(byId("banner"));
    const { error, succeededAt } = failed;
    if (error instanceof ApiError && [401, 403].includes(error.status)) return this.fail(error);
    redraw(
      byId("banner"),
      h("p", { class: "notice warn" }, `Not updated since ${clock(succeededAt)}. ${messageOf(error)}`),
    );
  }
}

/**
 * The address of a page, at the time that the user has chosen.
 * @param {string} page
 * @param {Query} [query]
 */
export function href(page, query = {}) {
  return `./${page}${queryString({ ...query, ...moment() })}`;
}

/**
 * @param {string} page
 * @param {Query} query
 * @param {...Child} children
 */
export function link(page, query, ...children) {
  return h("a", { href: href(page, query) }, children);
}

/**
 * Links to a page's tabs. The links drop all query parameters except `name` and the time.
 * @param {Page} page
 * @param {Record<string, string>} titles
 */
export function tabs(page, titles) {
  const ids = Object.keys(titles);
  const current = ids.find((id) => id === page.param("tab")) ?? ids[0];
  const links = ids.map((tab) =>
    h(
      "a",
      { href: href(page.name, { name: page.param("name"), tab }), "aria-current": tab === current && "page" },
      titles[tab],
    ),
  );
  return { element: h("nav", { class: "tabs", "aria-label": "Sections" }, links), current };
}

/**
 * @param {string} page
 * @param {Query} [query]
 */
export function go(page, query) {
  navigate(href(page, query));
}

/** @param {string} address */
function navigate(address) {
  history.pushState(null, "", address);
  scrollTo(0, 0);
  dispatchEvent(new PopStateEvent("popstate"));
}

/** @param {MouseEvent} event */
function followLink(event) {
  if (event.defaultPrevented || event.ctrlKey || event.metaKey || event.shiftKey || event.altKey) return;
  const anchor = event.target instanceof Element && event.target.closest("a");
  if (!(anchor instanceof HTMLAnchorElement) || !anchor.href.startsWith(BASE.href)) return;
  event.preventDefault();
  if (anchor.hash) return byId(anchor.hash.slice(1)).focus();
  const draft = document.querySelector("textarea.draft");
  const leave = () => navigate(anchor.href);
  if (draft instanceof HTMLTextAreaElement && draft.value !== draft.defaultValue.replaceAll("\r\n", "\n"))
    confirm("Leave this page", "Your text is not saved.", "Discard it", leave);
  else leave();
}

/**
 * @param {(page: Page) => Promise<void>} open
 * @param {(error: unknown) => Child} errorPage
 */
export function startRouter(open, errorPage) {
  const main = byId("main");
  /** @type {Page | undefined} */
  let current;

  async function visit() {
    current?.close();
    if (current) main.focus({ preventScroll: true });
    const page = (current = new Page(errorPage));
    main.ariaBusy = "true";
    sessionEnd.addEventListener("abort", () => page.fail(sessionEnd.reason), { signal: page.signal });
    await open(page).catch((error) => page.fail(error));
    if (sessionEnd.aborted) page.fail(sessionEnd.reason);
    if (page === current) main.ariaBusy = "false";
  }

  addEventListener("popstate", visit);
  addEventListener("click", followLink);
  visit();
}
