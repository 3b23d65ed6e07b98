/** What a token or a role grants: policies, roles and identities. */

import { get } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { field } from "../../lib/form.js";
import { link } from "../../lib/router.js";
import { tags } from "../../lib/widgets.js";

/** @import { Child } from "../../lib/dom.js" */
/** @import { Values } from "../../lib/form.js" */
/** @typedef {{ID: string, Name: string}} Link */
/** @typedef {"Policies" | "Roles"} Group */

/**
 * @typedef {object} Grants
 * @property {Link[]} [Policies]
 * @property {Link[]} [Roles]
 * @property {{ServiceName: string}[]} [ServiceIdentities]
 * @property {{NodeName: string}[]} [NodeIdentities]
 * @property {{TemplateName: string, TemplateVariables?: {Name: string}}[]} [TemplatedPolicies]
 */

const CHOICES_MAX = 8; // a longer list gets a search box

/** @param {Grants} grants */
function identities({ ServiceIdentities = [], NodeIdentities = [], TemplatedPolicies = [] }) {
  return [
    ...ServiceIdentities.map((identity) => `service ${identity.ServiceName}`),
    ...NodeIdentities.map((identity) => `node ${identity.NodeName}`),
    ...TemplatedPolicies.map(
      (template) => `${template.TemplateName} ${template.TemplateVariables?.Name ?? ""}`,
    ),
  ];
}

/** @param {Grants} grants */
export function grantNames({ Policies = [], Roles = [], ...rest }) {
  return [
    ...Policies.map((policy) => policy.Name),
    ...Roles.map((role) => `role ${role.Name}`),
    ...identities(rest),
  ];
}

/** @param {Grants} grants */
export function grantFacts(grants) {
  /** @param {Group} group */
  const links = (group) => [
    group,
    tags(
      grants[group]?.map((granted) =>
        link("access", { tab: group.toLowerCase(), id: granted.ID }, granted.Name),
      ),
    ),
  ];
  return [links("Policies"), links("Roles"), ["Identities", tags(identities(grants))]];
}

/** @type {(grants: Grants, groups: Group[]) => Promise<Child>} */
export async function grantFields(grants, groups) {
  const value = grants.ServiceIdentities?.map((identity) => identity.ServiceName).join(", ");
  return [
    await Promise.all(groups.map((group) => choices(group, grants[group] ?? []))),
    field("Service identities", "services", {
      api: "ServiceIdentities",
      value,
      hint: "Service names, separated by commas.",
    }),
  ];
}

/** @type {(values: Values, old: Grants, groups: Group[]) => Grants} */
export function readGrants(values, { ServiceIdentities = [] }, groups) {
  const ticked = Object.keys(values).map((key) => key.split(" "));
  const links = groups.map((group) => [
    group,
    ticked.filter(([tickedGroup]) => tickedGroup === group).map(([, ID]) => ({ ID })),
  ]);
  const existing = Map.groupBy(ServiceIdentities, (identity) => identity.ServiceName); // keeps datacenter limits
  const names = values.services.split(/[\s,]+/).filter(Boolean);
  return {
    ...Object.fromEntries(links),
    ServiceIdentities: names.flatMap((service) => existing.get(service) ?? { ServiceName: service }),
  };
}

/** @type {(group: Group, chosen: Link[]) => Promise<Child>} */
async function choices(group, chosen) {
  /** @type {Link[]} */
  const all = await get(`acl/${group.toLowerCase()}`);
  const boxes = all
    .sort((a, b) => a.Name.localeCompare(b.Name))
    .map(({ ID, Name }) => {
      const input = h("input", {
        type: "checkbox",
        name: `${group} ${ID}`,
        checked: chosen.some((granted) => granted.ID === ID),
      });
      return { text: Name.toLowerCase(), input, label: h("label", { class: "row" }, input, Name) };
    });
  const prompt = `Search ${all.length} ${group.toLowerCase()}`;
  const search = h("input", { type: "search", "aria-label": prompt, placeholder: prompt, oninput: draw });
  const list = h("div");

  function draw() {
    const hits = boxes.filter((box) => box.text.includes(search.value.toLowerCase())).slice(0, CHOICES_MAX);
    list.replaceChildren(
      ...boxes.filter((box) => box.input.checked || hits.includes(box)).map((box) => box.label),
    );
  }

  draw();
  return (
    all.length > 0 &&
    h(
      "div",
      { role: "group", "aria-label": group },
      h("div", {}, h("strong", {}, group)),
      all.length > CHOICES_MAX && search,
      list,
    )
  );
}
