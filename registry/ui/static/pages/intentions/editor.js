/** The dialog for one intention. Before the user saves, it shows what the change would have done. */

import { ApiError, get, unless } from "../../lib/api.js";
import { findingsNotice, ownerNotice } from "../../lib/changes.js";
import { announce, write } from "../../lib/confirmations.js";
import { dialog, inform } from "../../lib/dialog.js";
import { h, redraw } from "../../lib/dom.js";
import { field, valuesOf } from "../../lib/form.js";
import { clock, messageOf, plural, withLocalTimes } from "../../lib/format.js";
import { isPartial } from "../../lib/hidden.js";
import { may } from "../../lib/rights.js";
import { code, facts, notice } from "../../lib/widgets.js";
import { actionBadge, actionOf, decider, nameOf, ownerOf, pairName, sourceOf } from "./rules.js";

/** @import { Values } from "../../lib/form.js" */
/** @import { Page } from "../../lib/router.js" */
/** @import { Intention, Listing } from "./rules.js" */
/** @typedef {{source: string, destination: string}} Pair */
/** @typedef {{Action: string, Permissions?: object[]}} Draft What the form begins with. */
/** @typedef {{Source: string, Destination: string, Requests: number, Open?: number, Effect: string}} Effect */
/** @typedef {{Summary: string, Since: string, WouldDeny: number, Preview: {Findings: string[], ID: string}, Notes: string[], Edges: Effect[]}} Preview */

const EXACT = "connect/intentions/exact";
const SUMMARIES = "internal/ui/intention-summaries";
const ACTIONS = { allow: "Allow", deny: "Deny", permissions: "Decide by request" };
const EXAMPLE = [{ Action: "allow", HTTP: { PathPrefix: "/", Methods: ["GET"] } }];
const EFFECTS_MAX = 8;

/**
 * @param {Pair} pair
 * @returns {Promise<Intention | null>}
 */
const read = (pair) => unless([404], get(EXACT, pair));

/**
 * @param {Page} page
 * @param {string} source
 * @param {string} destination
 */
export async function editIntention(page, source, destination) {
  const pair = { source, destination };
  const [readable, writable, listing] = await Promise.all([
    may("intention", destination, "read"),
    may("intention", destination, "write"),
    /** @type {Promise<Listing>} */ (get(SUMMARIES)),
  ]);
  const title = pairName(source, destination);
  // The owner of the caller may read only the summary.
  const old = readable
    ? await read(pair)
    : (listing.Intentions.find((intention) => nameOf(intention) === title) ?? null);
  const { action, origin, rule } = decider(listing)(source, destination);
  const draft = writable && (old ?? (await inherited(action, rule)));
  if (page.signal.aborted) return;
  const absent =
    !old &&
    readable &&
    h("p", {}, "This pair has no intention of its own. Now: ", actionBadge(action), ` ${origin}.`);
  if (draft) return open(page, title, { old, draft, listing }, () => pair, absent);
  await inform(
    title,
    absent,
    old &&
      facts([
        ["Action", actionBadge(actionOf(old))],
        ["Description", old.Description],
        ["Permissions", old.Permissions && code(JSON.stringify(old.Permissions, null, 2))],
      ]),
    notice(
      "info",
      `Your token may not ${readable || old ? "change" : "read"} the intentions of ${destination}.`,
    ),
  );
}

/**
 * An intention that would decide a pair's calls as they are decided now.
 * @param {string} action
 * @param {Intention} [rule] The wildcard's or the group's.
 * @returns {Promise<Draft>}
 */
async function inherited(action, rule) {
  const whole =
    rule && !rule.Action && (await read({ source: sourceOf(rule), destination: rule.DestinationName }));
  return whole || { Action: ["allow", "audit"].includes(action) ? "allow" : "deny" };
}

/**
 * @param {Page} page
 * @param {string[]} services
 * @param {Listing} listing
 */
export function newIntention(page, services, listing) {
  const options = { required: true, suggestions: ["*", ...services] };
  const ends = h(
    "div",
    { class: "fields" },
    field("Caller", "source", {
      ...options,
      api: "SourceName",
      hint: "A name, name@peer, name@group:name, or * for all.",
    }),
    field("Destination", "destination", {
      ...options,
      api: "DestinationName",
      hint: "A name, or * for all.",
    }),
  );
  return open(
    page,
    "New intention",
    { old: null, draft: { Action: "allow" }, listing },
    (values) => ({ source: values.source.trim(), destination: values.destination.trim() }),
    ends,
  );
}

/**
 * @param {Page} page
 * @param {string} title
 * @param {{old: Intention | null, draft: Draft, listing: Listing}} start
 * @param {(values: Values) => Pair} pairOf
 * @param {import("../../lib/dom.js").Child} introduction
 */
async function open(page, title, { old, draft, listing }, pairOf, introduction) {
  const action = field("Action", "action", {
    value: draft.Action || "permissions",
    options: old ? { ...ACTIONS, delete: "Delete this intention" } : ACTIONS,
  });
  const permissions = field("Permissions", "permissions", {
    rows: 10,
    value: JSON.stringify(draft.Permissions ?? EXAMPLE, null, 2),
    hint: "A JSON list. The first permission that matches decides.",
  });
  const effect = h("div", { class: "stack preview", role: "status" });
  const owner = h("div");
  const inputs = h(
    "div",
    { class: "stack", onchange: changed },
    introduction,
    owner,
    action,
    permissions,
    field("Description", "description", { value: old?.Description }),
    effect,
  );
  let lastQuestion = "";
  let shown = "none";

  async function changed() {
    const values = valuesOf(/** @type {HTMLFormElement} */ (inputs.closest("form")));
    const query = { ...pairOf(values), action: values.action };
    const question = JSON.stringify(query);
    if (question === lastQuestion) return;
    lastQuestion = question;
    redraw(owner, ownerNotice(ownerOf(listing, query.destination)));
    permissions.hidden = values.action !== "permissions";
    redraw(effect, notice("idle", "Looking at the last hour…"));
    const [view, id = "none"] = await preview(query).catch((error) => [
      notice("warn", `No preview: ${messageOf(error)}`),
    ]);
    if (question !== lastQuestion) return;
    redraw(effect, view);
    shown = String(id);
  }

  const saved = dialog(
    title,
    "Save",
    (values, override) => save(pairOf(values), old, values, { shown, ...override }),
    inputs,
  );
  changed();
  if (await saved) await page.refresh();
}

/** @type {(query: Pair & {action: string}) => Promise<[view: import("../../lib/dom.js").Child, id?: string]>} */
async function preview(query) {
  if (!query.source || !query.destination) return [notice("idle", "Name both services to see a preview.")];
  if (query.action === "permissions")
    return [notice("idle", "No preview: the history keeps no paths or headers.")];
  /** @type {Preview} */
  const impact = await get("mesh/intention-preview", query);
  const effects = impact.Edges.slice(0, EFFECTS_MAX).map((edge) => {
    const traffic = [
      edge.Requests > 0 && plural(edge.Requests, "request"),
      edge.Open && plural(edge.Open, "open connection"),
    ];
    return h(
      "li",
      {},
      `${pairName(edge.Source, edge.Destination)}: ${traffic.filter(Boolean).join(" and ")}, ${edge.Effect}`,
    );
  });
  const cuts = impact.Edges.some((edge) => edge.Open);
  const hidesCalls = isPartial(impact); // the summary leaves them out
  const view = [
    findingsNotice(impact.Preview.Findings),
    notice(
      impact.WouldDeny || cuts || hidesCalls ? "warn" : "info",
      h("strong", {}, hidesCalls ? "This may change calls that are hidden from your token." : impact.Summary),
      hidesCalls && impact.Edges.length > 0 && h("p", {}, `Among the other calls: ${impact.Summary}`),
      h("p", {}, `Based on the calls since ${clock(impact.Since)}.`),
      (effects.length > 1 || cuts) && h("ul", {}, effects),
    ),
    h(
      "div",
      { class: "caveats muted" },
      h("strong", {}, "What this preview cannot see"),
      h(
        "ul",
        {},
        impact.Notes.map((note) => h("li", {}, withLocalTimes(note))),
      ),
    ),
  ];
  return [view, impact.Preview.ID];
}

/**
 * @param {Pair} pair
 * @param {Intention | null} old
 * @param {Values} values
 * @param {object} accepted
 */
async function save(pair, old, { action, permissions, description }, accepted) {
  const name = pairName(pair.source, pair.destination);
  /** @type {(error: unknown) => never} */
  function explain(error) {
    if (!(error instanceof ApiError && error.code === "changed")) throw error;
    throw new Error(
      `The intention ${name} ${old ? "has changed meanwhile" : "exists already"}. Cancel, and open it again.`,
    );
  }
  const query = { ...pair, ...accepted, cas: old?.ModifyIndex ?? 0 };
  if (action === "delete") {
    return announce(`Deleted ${name}`, await write("DELETE", EXACT, { query }).catch(explain));
  }
  const decision =
    action === "permissions" ? { Permissions: parsePermissions(permissions) } : { Action: action };
  if (action === "permissions" && !decision.Permissions?.length)
    throw new Error("Permissions: list at least one.");
  const json = { ...decision, Description: description, Meta: old?.Meta };
  announce(`Saved ${name}`, await write("PUT", EXACT, { query, json }).catch(explain));
}

/** @param {string} text */
function parsePermissions(text) {
  try {
    return JSON.parse(text);
  } catch (error) {
    throw new Error(`Permissions is not valid JSON: ${messageOf(error)}`, { cause: error });
  }
}
