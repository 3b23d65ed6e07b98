/** Which service may call which: as a matrix, or as the list of rules. */

import { ApiError, get } from "../lib/api.js";
import { LIST_POLL_MS, listServices } from "../lib/catalog.js";
import { h, redraw } from "../lib/dom.js";
import { changedSince } from "../lib/moment.js";
import { tabs } from "../lib/router.js";
import { table } from "../lib/table.js";
import { button, heading, time } from "../lib/widgets.js";
import { editIntention, newIntention } from "./intentions/editor.js";
import { matrix } from "./intentions/matrix.js";
import { actionBadge, actionOf, nameOf, ownerOf, sourceOf } from "./intentions/rules.js";

/** @import { Page } from "../lib/router.js" */
/** @import { Intention, Listing } from "./intentions/rules.js" */

/** @param {Page} page */
export default async function intentions(page) {
  /**
   * @param {string} source
   * @param {string} destination
   */
  async function edit(source, destination) {
    page.remember({ source, destination });
    await editIntention(page, source, destination);
    page.remember({ source: "", destination: "" });
  }

  const { element, current } = tabs(page, { matrix: "Matrix", list: "List" });
  const view = current === "matrix" ? matrix(page, edit) : list(page, edit);
  const actions = h("div");
  page.show(
    heading("Intentions", { about: "Which service may call which. The most exact rule decides.", actions }),
    element,
    view.element,
  );
  await page.poll(async () => {
    const [listing, services] = await Promise.all([get("internal/ui/intention-summaries"), listServices()]);
    if (!listing.Default) throw new ApiError(403, "Your token may not read the intentions of any service.");
    const names = services
      .filter(
        (service) =>
          service.ConnectedWithProxy || service.ConnectedWithGateway || service.Kind === "ingress-gateway",
      )
      .map((service) => service.Name);
    await view.update(listing, names);
    redraw(
      actions,
      listing.MayCreate && button("New intention", () => newIntention(page, names, listing), "primary"),
    );
  }, LIST_POLL_MS);

  const [source, destination] = [page.param("source"), page.param("destination")];
  if (source && destination) edit(source, destination).catch((error) => page.fail(error));
}

/**
 * @param {Page} page
 * @param {(source: string, destination: string) => unknown} edit
 */
function list(page, edit) {
  /** @type {import("../lib/table.js").Column<Intention & {owner: string}>[]} */
  const columns = [
    {
      title: "Intention",
      value: nameOf,
      cell: (intention) =>
        button(nameOf(intention), () => edit(sourceOf(intention), intention.DestinationName), "link"),
    },
    {
      title: "Action",
      value: actionOf,
      cell: (intention) => [actionBadge(actionOf(intention)), changedSince(intention.UpdatedAt)],
    },
    { title: "Description", value: (intention) => intention.Description },
    { title: "Owner", optional: true, value: (intention) => intention.owner },
    { title: "Precedence", numeric: true, value: (intention) => intention.Precedence },
    {
      title: "Changed",
      numeric: true,
      value: (intention) => Date.parse(intention.UpdatedAt),
      cell: (intention) => time(intention.UpdatedAt),
    },
  ];
  const { element, update } = table({
    label: "Intentions",
    columns,
    search: page,
    empty: "No intention exists, or your token may read none.",
  });
  /** @param {Listing} listing */
  const withOwners = (listing) =>
    listing.Intentions.map((intention) => ({
      ...intention,
      owner: ownerOf(listing, intention.DestinationName),
    }));
  return { element, update: (/** @type {Listing} */ listing) => update(withOwners(listing)) };
}
