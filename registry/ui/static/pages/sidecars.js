/** The proxies, and whether each runs the newest configuration. */

import { get } from "../lib/api.js";
import { h, redraw } from "../lib/dom.js";
import { count } from "../lib/format.js";
import { isPartial } from "../lib/hidden.js";
import { link } from "../lib/router.js";
import { table } from "../lib/table.js";
import { badge, code, heading, notice, stats, time } from "../lib/widgets.js";

/** @import { Page } from "../lib/router.js" */
/** @import { Tone } from "../lib/widgets.js" */
/**
 * @typedef {Record<"Instance" | "Service" | "State" | "Version" | "Server" | "Since", string> &
 * {Refused: string, CertificateExpires: string, Gaps: string[]}} Sidecar
 */

const POLL_MS = 5000; // the server asks all other servers

/** @type {Record<string, Tone>} The worst state comes first. */
const TONES = { refused: "bad", absent: "warn", stale: "warn", waiting: "info", synced: "good" };
const STATES = Object.keys(TONES);

/** @param {Page} page */
export default async function sidecars(page) {
  const summary = h("div", { class: "stack" });
  const list = table({
    label: "Sidecars",
    empty: "No sidecar is registered that your token may read. It needs service:read and node:read.",
    search: page,
    columns: [
      { title: "Instance", value: (sidecar) => sidecar.Instance },
      {
        title: "Service",
        value: (sidecar) => sidecar.Service,
        cell: (sidecar) => link("service", { name: sidecar.Service }, sidecar.Service),
      },
      {
        title: "State",
        value: (sidecar) => sidecar.State,
        order: (sidecar) => STATES.indexOf(sidecar.State),
        cell: state,
      },
      { title: "Version", value: (sidecar) => sidecar.Version },
      {
        title: "Certificate expires",
        value: (sidecar) => sidecar.CertificateExpires,
        cell: certificate,
      },
      { title: "Server", value: (sidecar) => sidecar.Server },
      {
        title: "Connected",
        value: (sidecar) => sidecar.Since,
        cell: (sidecar) => sidecar.Since && time(sidecar.Since),
      },
    ],
  });
  const about =
    "A sidecar that refuses a configuration keeps its last one. No server hears from an absent sidecar. " +
    "A stale one may lack changes, because its server lags or because it has stopped answering.";
  page.show(heading("Sidecars", { about }), summary, list.element);
  await page.poll(async () => {
    /** @type {{Proxies: Sidecar[], Silent: string[]}} */
    const answer = await get("mesh/proxies");
    const { Proxies, Silent } = answer;
    const isWhole = !isPartial(answer) && !Silent.length;
    const totals = STATES.map((name) => ({
      name,
      total: Proxies.filter((sidecar) => sidecar.State === name).length,
    }));
    redraw(
      summary,
      stats(totals.filter(({ total }) => total || isWhole).map(({ name, total }) => [name, count(total)])),
      Silent.length > 0 &&
        notice("warn", `These servers do not answer, so their sidecars are missing: ${Silent.join(", ")}.`),
      versions(Proxies),
    );
    list.update(Proxies.sort((a, b) => STATES.indexOf(a.State) - STATES.indexOf(b.State)));
  }, POLL_MS);
}

/** @param {Sidecar} row */
function state({ State, Refused, Gaps }) {
  return [
    badge(TONES[State] ?? "idle", State),
    Refused && code(Refused),
    !!Gaps.length && h("details", {}, h("summary", {}, "Unsupported settings"), code(Gaps.join("\n"))),
  ];
}

/** @param {Sidecar} row */
function certificate({ CertificateExpires: end }) {
  return Date.parse(end) > Date.now() ? time(end) : badge("bad", "no valid certificate");
}

/** @param {Sidecar[]} rows */
function versions(rows) {
  const groups = Map.groupBy(
    rows.filter((sidecar) => sidecar.Version),
    (sidecar) => sidecar.Version,
  );
  const counts = [...groups].map(([version, members]) => `${count(members.length)} on ${version}`);
  return counts.length > 1 && notice("info", `The versions differ: ${counts.sort().join(", ")}.`);
}
