/** The shell: the menu, the theme, and the page that the address names. */

import { ApiError, get } from "./lib/api.js";
import { showClusterName } from "./lib/cluster.js";
import { watchUnconfirmed } from "./lib/confirmations.js";
import { byId, h, redraw } from "./lib/dom.js";
import { messageOf } from "./lib/format.js";
import { isCallback } from "./lib/oidc.js";
import { Poll } from "./lib/poll.js";
import "./lib/private.js"; // drops what an earlier session has left
import { forgetRights } from "./lib/rights.js";
import { href, startRouter } from "./lib/router.js";
import { accountPanel, finishProviderSignIn, hasSession, sessionEnd, signInForm } from "./lib/session.js";
import { themeSwitch } from "./lib/theme.js";
import { button, heading, icon, notice } from "./lib/widgets.js";
import { HOME, MENU, routeOf } from "./routes.js";

/** @import { Page } from "./lib/router.js" */
/** @import { Route } from "./routes.js" */

const SESSION_POLL_MS = 10_000;
const TIME_PARAMETERS = ["at", "window"];

/** @param {Route | undefined} current */
function menu(current) {
  return Object.entries(MENU).map(([group, routes]) => [
    h("p", {}, group),
    routes.map((route) =>
      h(
        "a",
        { href: href(route.name), "aria-current": route === current && "page" },
        icon(route.icon),
        route.title,
      ),
    ),
  ]);
}

/** @param {Page} page */
async function finishSignIn(page) {
  redraw(byId("menu"), menu(undefined));
  page.show(heading("Signing in…"));
  try {
    await finishProviderSignIn();
  } catch (error) {
    page.show(heading("Sign-in failed"), notice("bad", messageOf(error)), signInForm());
  }
}

/** @param {Page} page */
async function open(page) {
  showClusterName();
  if (isCallback()) return finishSignIn(page);
  const name = page.name || HOME;
  const route = routeOf(name);
  redraw(byId("menu"), menu(route));
  forgetRights();
  if (!route) throw new ApiError(404, "This page does not exist. Choose one from the menu.");
  const module = await import(`./pages/${name}.js`);
  await module.default(page);
}

/** @param {unknown} error */
function errorPage(error) {
  const status = error instanceof ApiError ? error.status : 0;
  const message = messageOf(error);
  if (status === 401) return [heading("Sign in"), notice("info", message), signInForm()];
  if (status === 403) return [heading("Permission denied"), notice("denied", message), signInForm()];
  if (status === 404) return [heading("Not found"), notice("info", message)];
  if (!(error instanceof ApiError)) reportError(error);
  const action = (status === 400 && liveLink()) || button("Try again", () => location.reload());
  return [heading("This page failed to load", { actions: [action] }), notice("bad", message)];
}

/** A link to this page without the time in its address, if it has one. */
function liveLink() {
  const address = new URL(location.href);
  const given = TIME_PARAMETERS.filter((name) => address.searchParams.has(name));
  for (const name of given) address.searchParams.delete(name);
  return given.length > 0 && h("a", { href: address.href }, "Show the live view");
}

byId("account").append(accountPanel(), themeSwitch());
startRouter(open, errorPage);
watchUnconfirmed();
// An editor asks the server nothing, but must go when the session ends.
if (hasSession)
  new Poll(
    () => get("ui-session"),
    SESSION_POLL_MS,
    sessionEnd,
    () => {},
  ).run();
