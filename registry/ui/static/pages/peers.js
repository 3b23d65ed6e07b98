/** The peered clusters, and the gateways of this one. */

import { get, path, send } from "../lib/api.js";
import { askToDelete } from "../lib/changes.js";
import { announce, write } from "../lib/confirmations.js";
import { dialog } from "../lib/dialog.js";
import { h, redraw } from "../lib/dom.js";
import { field } from "../lib/form.js";
import { duration, messageOf, millis } from "../lib/format.js";
import { absent } from "../lib/hidden.js";
import { may } from "../lib/rights.js";
import { offerOverride } from "../lib/refusals.js";
import { link } from "../lib/router.js";
import { handOver } from "../lib/secret.js";
import { table } from "../lib/table.js";
import { badge, button, card, empty, facts, heading, health, notice, tags, time } from "../lib/widgets.js";

/** @import { Override } from "../lib/refusals.js" */
/** @import { Page } from "../lib/router.js" */
/** @import { Tone } from "../lib/widgets.js" */

/** @type {Record<string, Tone>} */
const TONES = { ACTIVE: "good", FAILING: "bad", PENDING: "info", ESTABLISHING: "info" };
const POLL_MS = 5000;
const INHERIT = "Inherit these rules";

/** @param {Page} page */
export default async function peers(page) {
  const [mayRead, mayWrite] = await Promise.all([may("peering", "", "read"), may("peering", "", "write")]);
  /** @type {object[]} */
  let listed = [];
  const [actions, peerings, gateways] = [
    h("div", { class: "row" }),
    h("div", { class: "stack" }),
    gatewayTable(() => listed),
  ];
  page.show(
    heading("Peers and gateways", { about: "Where calls enter and leave this cluster.", actions }),
    peerings,
    card("Gateways", gateways.element),
  );

  async function drawPeers() {
    if (!mayRead)
      return redraw(peerings, card("Peers", empty("Your token needs peering:read to see the peers.")));
    try {
      /** @type {unknown[]} */
      const rows = await get("peerings");
      redraw(
        peerings,
        rows.length
          ? rows.map((peering) => peer(page, peering, mayWrite, () => absent(rows, "nothing")))
          : card("Peers", empty("This cluster has no peer.")),
      );
      redraw(
        actions,
        mayWrite && [
          button("Accept a token", () => accept(page)),
          button("Invite a peer", () => invite(page), "primary"),
        ],
      );
    } catch (error) {
      // Servers with --no-peering still have gateways.
      redraw(peerings, card("Peers", notice("warn", messageOf(error))));
    }
  }

  async function drawGateways() {
    listed = await get("internal/ui/services", { filter: 'Service.Kind matches "-gateway$"' });
    gateways.update(listed);
  }

  await Promise.all([page.poll(drawPeers), page.poll(drawGateways, POLL_MS)]);
}

/** @type {(page: Page, peering: any, mayWrite: boolean, nothing: () => HTMLElement | string) => HTMLElement} */
function peer(page, { Name, State, Remote, StreamStatus, Link, ModifyIndex }, mayWrite, nothing) {
  const shared = Link.SharedRoles;
  return card(
    `Peer ${Name}`,
    Link.LastError && notice(State === "ACTIVE" ? "info" : "bad", `Last error: ${Link.LastError}`),
    warnings(Link),
    warnings({ Warnings: shared?.Problems }),
    facts([
      ["State", badge(TONES[State] ?? "idle", State.toLowerCase())],
      ["Token expires", Link.TokenExpirationTime && time(Link.TokenExpirationTime)],
      ["Datacenter", Remote.Datacenter],
      ["Trust domain", Remote.TrustDomain],
      ["Age of its data", Link.AgeSeconds !== null && duration(Link.AgeSeconds)],
      ["Round trip", Link.RoundTripMs !== null && millis(Link.RoundTripMs)],
      ["Its healthy gateways", Link.Gateways],
      ["Imported", tags(StreamStatus.ImportedServices) ?? nothing()],
      ["Exported", tags(StreamStatus.ExportedServices) ?? nothing()],
      ["Shared roles", shared && `${shared.Imported} imported, ${shared.Exported} exported`],
      ["Exported, not allowed", tags(Link.ExportedNotAllowed)],
      ["Allowed, not exported", tags(Link.AllowedNotExported)],
    ]),
    mayWrite &&
      h(
        "div",
        {},
        button(`Delete ${Name}`, () => remove(page, Name, ModifyIndex), "danger"),
      ),
  );
}

/** @param {{Warnings?: string[]}} answer */
const warnings = ({ Warnings = [] }) => Warnings.map((warning) => notice("warn", warning));

const nameField = () =>
  field("Peer name", "PeerName", {
    api: "PeerName",
    required: true,
    hint: "What this cluster calls the other one.",
  });

/** @param {Page} page */
async function invite(page) {
  let created = { PeeringToken: "", Warnings: [] };
  /** @type {(values: Record<string, string>, override?: Override) => Promise<void>} */
  async function create(json, override) {
    created = await send("POST", "peering/token", { json, query: override }).catch(offerOverride(INHERIT));
  }
  if (!(await dialog("Invite a peer", "Create token", create, nameField()))) return;
  page.refresh();
  await handOver(
    "Peering token",
    created.PeeringToken,
    warnings(created),
    h("p", {}, "Give this token to the other cluster's operator. It works once."),
  );
}

/** @param {Page} page */
function accept(page) {
  /** @type {(values: Record<string, string>, override?: Override) => Promise<void>} */
  async function submit(json, override) {
    const establish = () => send("POST", "peering/establish", { json, query: override });
    const trial = send("POST", "peering/establish", { json, query: { ...override, "dry-run": true } });
    const notices = warnings(await trial.catch(offerOverride(INHERIT)));
    await (notices.length
      ? dialog(`Peer with ${json.PeerName}`, "Peer anyway", establish, notices)
      : establish());
    await page.refresh();
  }
  return dialog(
    "Accept a token",
    "Establish",
    submit,
    nameField(),
    field("Peering token", "PeeringToken", { api: "PeeringToken", type: "password", required: true }),
  );
}

/** @type {(page: Page, name: string, cas: number) => Promise<boolean>} */
function remove(page, name, cas) {
  const text = `All calls to and from ${name} fail. A new peering needs a new token.`;
  return askToDelete(`the peering ${name}`, { kind: "peering", name }, text, async (accepted) => {
    const query = { cas, ...accepted };
    announce(`Deleted the peering ${name}`, await write("DELETE", path`peering/${name}`, { query }));
    await page.refresh();
  });
}

/** @param {() => object} answer The list that the table shows. */
function gatewayTable(answer) {
  return table({
    label: "Gateways",
    empty: "No gateway is registered that your token may read.",
    columns: [
      {
        title: "Name",
        value: (service) => service.Name,
        cell: (service) => link("service", { name: service.Name }, service.Name),
      },
      { title: "Kind", value: (service) => service.Kind },
      {
        title: "Worst check",
        cell: (service) =>
          health(service.ChecksCritical ? "critical" : service.ChecksWarning ? "warning" : "passing"),
      },
      { title: "Nodes", cell: (service) => tags(service.Nodes) },
      { title: "Instances", numeric: true, value: (service) => service.InstanceCount },
      {
        title: "Services",
        numeric: true,
        value: (service) => service.GatewayConfig.AssociatedServiceCount,
        cell: (service) => servicesBehind(service) || absent(answer(), "0"),
      },
    ],
  });
}

/** @param {{Kind: string, Name: string, GatewayConfig: {AssociatedServiceCount: number}}} gateway */
function servicesBehind({ Kind, Name, GatewayConfig: { AssociatedServiceCount: total } }) {
  if (Kind === "mesh-gateway") return "all exports";
  return total && link("config", { kind: Kind, name: Name }, total);
}
