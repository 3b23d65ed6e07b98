/** What the token may do with a service. */

import { may } from "../../lib/rights.js";

/** @param {string} name `web`, or `web@east` for a peer's service, which only its own cluster controls. */
export async function serviceRights(name) {
  const [read, write, operatorRead, operatorWrite] = await Promise.all([
    may("service", name, "read"),
    may("service", name, "write"),
    may("operator", "", "read"),
    may("operator", "", "write"),
  ]);
  const local = !name.includes("@");
  return { local, read, write, explain: write || operatorRead, tap: local && (write || operatorWrite) };
}
