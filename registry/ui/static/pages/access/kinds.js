/** How tokens, policies and roles differ in lists and forms. */

import { field } from "../../lib/form.js";
import { code, facts, tags, time } from "../../lib/widgets.js";
import { grantFacts, grantFields, grantNames, readGrants } from "./grants.js";

/** @import { Child } from "../../lib/dom.js" */
/** @import { Values } from "../../lib/form.js" */
/** @import { Column } from "../../lib/table.js" */
/** @typedef {Record<string, any>} Row As the API shows it. A new row is empty. */

/**
 * @typedef {object} Kind
 * @property {string} noun
 * @property {string} tab The tab's id, which is also the API route of the list.
 * @property {Column<Row>[]} columns
 * @property {(row: Row) => Child} details
 * @property {(row: Row) => Promise<Child>} fields
 * @property {(values: Values, row: Row) => Row} read The fields that the form changes. All others stay.
 */

/** @type {Column<Row>} */
const GRANTS = {
  title: "Grants",
  value: (row) => grantNames(row).join(" "),
  cell: (row) => tags(grantNames(row)),
};
/** @type {Column<Row>} */
const DESCRIPTION = { title: "Description", value: (row) => row.Description };
const EXAMPLE_RULES = 'service_prefix "" {\n  policy = "read"\n}';

/** @param {Row} row */
const name = (row) => field("Name", "Name", { value: row.Name, required: true });
/** @param {Row} row */
const description = (row) => field("Description", "Description", { value: row.Description });
/** @param {Row} row */
const expiry = (row) => (row.ExpirationTime ? time(row.ExpirationTime) : "never");

/** @type {Record<string, Kind>} */
export const KINDS = {
  tokens: {
    noun: "token",
    tab: "tokens",
    columns: [
      { title: "Accessor ID", value: (token) => token.AccessorID },
      GRANTS,
      { title: "Expires", value: (token) => token.ExpirationTime ?? "never", cell: expiry },
    ],
    details: (row) =>
      facts([
        ["Accessor ID", row.AccessorID],
        ["Auth method", row.AuthMethod],
        ["Expires", expiry(row)],
        ["Blocked", row.Blocked && "in this cluster"],
        ["Shared with", tags(row.SharedWith)],
        ...grantFacts(row),
      ]),
    fields: async (row) => [
      description(row),
      !row.AccessorID &&
        field("Lifetime", "ttl", {
          api: "ExpirationTTL ExpirationTime",
          hint: "From 1m to 24h, such as 8h. Without one, the token never expires.",
        }),
      await grantFields(row, ["Policies", "Roles"]),
    ],
    read: (values, row) => ({
      Description: values.Description,
      ExpirationTTL: values.ttl || undefined,
      ...readGrants(values, row, ["Policies", "Roles"]),
    }),
  },
  policies: {
    noun: "policy",
    tab: "policies",
    columns: [DESCRIPTION],
    details: (row) => [
      facts([
        ["ID", row.ID],
        ["Description", row.Description],
        ["Datacenters", tags(row.Datacenters)],
      ]),
      code(row.Rules),
    ],
    fields: async (row) => [
      name(row),
      description(row),
      field("Rules", "Rules", {
        value: row.Rules,
        rows: 12,
        placeholder: EXAMPLE_RULES,
        hint: "HCL or JSON.",
      }),
    ],
    read: (values) => values,
  },
  roles: {
    noun: "role",
    tab: "roles",
    columns: [DESCRIPTION, GRANTS],
    details: (row) => [
      facts([
        ["ID", row.ID],
        ["Description", row.Description],
        ["Shared with", tags(row.SharedWith)],
        ["Error", row.Error],
        ...grantFacts(row),
      ]),
      row.Rules && code(row.Rules.join("\n")),
    ],
    fields: async (row) => [name(row), description(row), await grantFields(row, ["Policies"])],
    read: (values, row) => ({
      Name: values.Name,
      Description: values.Description,
      ...readGrants(values, row, ["Policies"]),
    }),
  },
};
