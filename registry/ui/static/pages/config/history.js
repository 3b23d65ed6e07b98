/** The past changes of config entries, and what has become of the last one. */

import { get } from "../../lib/api.js";
import { openChange } from "../../lib/changes.js";
import { h } from "../../lib/dom.js";
import { link } from "../../lib/router.js";
import { grid } from "../../lib/table.js";
import { badge, button, card, notice, tags, time } from "../../lib/widgets.js";

/** @import { Page } from "../../lib/router.js" */
/** @import { Tone } from "../../lib/widgets.js" */
/**
 * @typedef {object} Change
 * @property {number} Number
 * @property {string} Time
 * @property {string} Actor
 * @property {string} Note
 * @property {number} Undoes
 * @property {{Kind: string, Name: string, Action: string}[]} Entries
 * @property {{Outcome: string, Reason: string} | null} Watch
 */

const SHOWN_MAX = 10;

/** @type {Record<string, {tone: Tone, words: string}>} By the outcome of a watch. */
const VERDICTS = {
  watching: { tone: "info", words: "is being watched, and may still be undone" },
  good: { tone: "good", words: "has passed its watch" },
  unjudged: { tone: "warn", words: "stays, but its watch could not judge it" },
  "in-doubt": { tone: "warn", words: "stays, but may do harm" },
  undone: { tone: "bad", words: "was undone by its watch" },
  stuck: { tone: "bad", words: "does harm, and its watch cannot undo it" },
};

/**
 * @param {string} [kind]
 * @param {string} [name]
 * @returns {Promise<Change[]>} The newest first.
 */
export const recentChanges = (kind, name) => get("mesh/changes", { kind, name, limit: SHOWN_MAX });

/**
 * Whether a watch has made the last change, to take back one that did harm.
 * @param {Change[]} changes
 */
export const isUndoByWatch = (changes) =>
  changes.some((change) => change.Number === changes[0].Undoes && change.Watch?.Outcome === "undone");

/**
 * The outcome of the watch over an entry's last change, or over the change that the last one has undone.
 * @param {Change[]} changes
 */
export function watchNotice(changes) {
  const [last] = changes;
  const watched = last?.Watch ? last : changes.find((change) => change.Number === last?.Undoes);
  const verdict = watched?.Watch && VERDICTS[watched.Watch.Outcome];
  if (!watched || !verdict) return null;
  if (watched !== last && verdict.tone !== "bad") return null; // a person has undone it
  return notice(
    verdict.tone,
    h("strong", {}, `Change ${watched.Number} ${verdict.words}. `),
    watched.Watch?.Reason,
  );
}

/**
 * @param {Page} page
 * @param {string} title
 * @param {Change[]} changes
 */
export function historyCard(page, title, changes) {
  /** @param {Change} change */
  const open = async (change) => (await openChange(change.Number)) && page.refresh();
  /** @type {import("../../lib/table.js").Column<Change>[]} */
  const columns = [
    {
      title: "Change",
      value: (change) => `${change.Number}`,
      cell: (change) => button(`Change ${change.Number}`, () => open(change)),
    },
    { title: "What", cell: (change) => tags(change.Entries.map((entry) => action(page, entry))) },
    { title: "When", cell: (change) => time(change.Time) },
    { title: "By", value: (change) => change.Actor },
    { title: "Note", value: (change) => change.Note },
    {
      title: "Watch",
      cell: ({ Watch }) => Watch && badge(VERDICTS[Watch.Outcome]?.tone ?? "idle", Watch.Outcome),
    },
  ];
  return changes.length > 0 && card(title, grid(title, columns, changes));
}

/**
 * @param {Page} page
 * @param {Change["Entries"][number]} entry
 */
function action(page, { Kind, Name, Action }) {
  return page.param("name")
    ? Action
    : link("config", { kind: Kind, name: Name }, `${Action} ${Kind}/${Name}`);
}
