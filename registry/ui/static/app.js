/** The shell: the menu, the theme, and the page that the address names. */

import { ApiError } from "./lib/api.js";
import { showClusterName } from "./lib/cluster.js";
import { watchUnconfirmed } from "./lib/confirmations.js";
import { byId, h, redraw } from "./lib/dom.js";
import { messageOf } from "./lib/format.js";
import { isCallback } from "./lib/oidc.js";
import { forgetRights } from "./lib/rights.js";
import { startRouter } from "./lib/router.js";
import { accountPanel, finishProviderSignIn, signInForm } from "./lib/session.js";
import { themeSwitch } from "./lib/theme.js";
import { button, heading, icon, notice } from "./lib/widgets.js";
import { HOME, MENU, routeOf } from "./routes.js";

/** @import { Page } from "./lib/router.js" */
/** @import { Route } from "./routes.js" */

/** @param {Route | undefined} current */
function menu(current) {
  return Object.entries(MENU).map(([group, routes]) => [
    h("p", {}, group),
    routes.map((route) =>
      h(
        "a",
        { href: route.name, "aria-current": route === current && "page" },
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
  const retry = button("Try again", () => location.reload());
  return [heading("This page failed to load", { actions: [retry] }), notice("bad", message)];
}

byId("account").append(accountPanel(), themeSwitch());
startRouter(open, errorPage);
watchUnconfirmed();
