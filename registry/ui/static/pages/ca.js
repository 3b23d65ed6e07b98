/** The certificate authority: its roots, its settings, and the rotation of the root. */

import { get, send } from "../lib/api.js";
import { confirm, dialog } from "../lib/dialog.js";
import { h, redraw } from "../lib/dom.js";
import { field } from "../lib/form.js";
import { may } from "../lib/rights.js";
import { badge, button, card, code, facts, heading, notice, time } from "../lib/widgets.js";

/** @import { Page } from "../lib/router.js" */
/** @typedef {{Issuer: string, Root: string, NotAfter: string, Certs: string[]}} Chain */
/** @typedef {{ID: string, Active: boolean, NotBefore: string, NotAfter: string, RootCert: string, ExternalChain?: Chain}} Root */
/** @typedef {{Config: Record<string, string | number>, State: Record<string, string>, ModifyIndex: number}} Settings */

const SETTINGS = "connect/ca/configuration";
const CHAIN_LEFT_MS = 30 * 86400 * 1000; // as in doctor and the alert WeftChainExpiring

/** @param {Page} page */
export default async function ca(page) {
  const [mayRead, mayWrite] = await Promise.all([may("operator", "", "read"), may("operator", "", "write")]);
  const [actions, body] = [h("div", { class: "row" }), h("div", { class: "stack" })];
  page.show(
    heading("Certificate authority", { about: "It signs the certificate of every sidecar.", actions }),
    body,
  );
  await page.poll(async () => {
    /** @type {[{TrustDomain: string, ActiveRootID: string, Roots: Root[]}, Settings | null]} */
    const [{ TrustDomain, ActiveRootID, Roots }, settings] = await Promise.all([
      get("connect/ca/roots"),
      mayRead ? get(SETTINGS) : null,
    ]);
    const chain = Roots.find((candidate) => candidate.Active)?.ExternalChain;
    redraw(
      actions,
      mayWrite &&
        settings && [
          button("Edit settings", () => edit(page, settings)),
          settings.State.Rotation === "steady" &&
            !chain &&
            button("Rotate the root", () => rotate(page, settings, ActiveRootID)),
        ],
    );
    redraw(
      body,
      chainWarning(chain, settings?.State ?? {}),
      settings
        ? rotation(settings.State)
        : notice("info", "Your token needs operator:read to see the settings and the rotation."),
      card(
        null,
        facts([
          ["Trust domain", TrustDomain],
          ["Leaf lifetime", settings?.Config.LeafCertTTL],
          ["Root lifetime", settings?.Config.RootCertTTL],
          ["Signatures per second", settings && (settings.Config.CSRMaxPerSecond || "no limit")],
        ]),
      ),
      Roots.sort((a, b) => Number(b.Active) - Number(a.Active)).map(root),
    );
  });
}

/**
 * @param {Chain | undefined} chain
 * @param {Settings["State"]} state
 */
function chainWarning(chain, { ExternalChain, SelfSignedFallbackAt }) {
  const renew = [
    "Have the request from ",
    h("code", {}, "weft ca csr"),
    " signed, and install the answer with ",
    h("code", {}, "weft ca install-chain"),
    ".",
  ];
  if (ExternalChain === "lapsed")
    return notice(
      "bad",
      "The external chain was not renewed in time, so new leaves do not verify against your company's root. ",
      renew,
      " To keep the self-signed root instead, run ",
      h("code", {}, "weft ca rotate --self-signed"),
      ".",
    );
  if (!chain || Date.parse(chain.NotAfter) - Date.now() > CHAIN_LEFT_MS) return null;
  return notice(
    "warn",
    "The external chain expires ",
    time(chain.NotAfter),
    ". ",
    SelfSignedFallbackAt && ["A self-signed root replaces it ", time(SelfSignedFallbackAt), ". "],
    renew,
  );
}

/** @param {Settings["State"]} state */
function rotation({ Rotation, OldRootRetiresAt, WaitsForPeersUntil, PeersWithoutNewRoot = "some peers" }) {
  return [
    Rotation === "requested" && notice("info", "The leader is creating a new root."),
    OldRootRetiresAt &&
      notice("info", "The new root is active. The old root retires ", time(OldRootRetiresAt), "."),
    WaitsForPeersUntil &&
      notice(
        "warn",
        `The new root has not reached ${PeersWithoutNewRoot}. The CA stops waiting `,
        time(WaitsForPeersUntil),
        ".",
      ),
  ];
}

/** @param {Root} certificate */
function root(certificate) {
  return card(
    certificate.Active ? "Active root" : "Old root",
    facts([
      ["State", certificate.Active ? badge("good", "signs") : badge("idle", "still trusted")],
      ["Valid from", certificate.NotBefore],
      ["Expires", [`${certificate.NotAfter}, `, time(certificate.NotAfter)]],
      ["Signed by", certificate.ExternalChain?.Issuer],
      ["External root", certificate.ExternalChain?.Root],
      ["ID", h("span", { class: "mono" }, certificate.ID)],
    ]),
    h("details", {}, h("summary", {}, "Certificate"), code(certificate.RootCert)),
    certificate.ExternalChain &&
      h("details", {}, h("summary", {}, "External chain"), code(certificate.ExternalChain.Certs.join(""))),
  );
}

/** @type {(page: Page, settings: Settings) => Promise<boolean>} */
function edit(page, { Config, ModifyIndex }) {
  /** @param {Record<string, string>} values */
  async function save({ rate, ...lifetimes }) {
    const json = { Config: { ...lifetimes, CSRMaxPerSecond: Number(rate) } };
    await send("PUT", SETTINGS, { query: { cas: ModifyIndex }, json });
    await page.refresh();
  }
  return dialog(
    "CA settings",
    "Save",
    save,
    field("Leaf lifetime", "LeafCertTTL", { api: "LeafCertTTL", value: Config.LeafCertTTL, required: true }),
    field("Root lifetime", "RootCertTTL", {
      api: "RootCertTTL",
      value: Config.RootCertTTL,
      required: true,
      hint: "Applies to the next root.",
    }),
    field("Signatures per second", "rate", {
      api: "CSRMaxPerSecond",
      value: Config.CSRMaxPerSecond,
      type: "number",
      required: true,
      hint: "0 means no limit.",
    }),
  );
}

/** @type {(page: Page, settings: Settings, rootId: string) => Promise<boolean>} */
function rotate(page, { ModifyIndex }, rootId) {
  const text = `The CA replaces the root ${rootId}, and every sidecar renews its certificate. The old root stays trusted until its leaves expire.`;
  return confirm("Rotate the root", text, "Rotate", async () => {
    await send("PUT", SETTINGS, { query: { rotate: true, cas: ModifyIndex }, json: {} });
    await page.refresh();
  });
}
