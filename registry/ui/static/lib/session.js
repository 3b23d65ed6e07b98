/**
 * Signing in and out. The page keeps one half of a session. The other half is a cookie that scripts cannot read.
 * Neither half works alone, and the browser never stores the token.
 */

import { dialog } from "./dialog.js";
import { h, redraw } from "./dom.js";
import { field, form } from "./form.js";
import { messageOf } from "./format.js";
import { leaveForProvider, listMethods, takeCallback } from "./oidc.js";
import { button, card, notice } from "./widgets.js";

const ENDPOINT = new URL("../../v1/ui-session", import.meta.url);
// One origin may serve several clusters, each under its own path.
const STORAGE_NAME = `weft-session ${ENDPOINT.pathname}`;
/** What a user's writes still wait for. It goes with the session, because the next user must not see it. */
export const UNCONFIRMED_NAME = `weft-unconfirmed ${new URL("../../", import.meta.url).pathname}`;
const SIGN_OUT_MS = 3000;

const key = storedKey();
const session = new AbortController();

/** Aborts when the server says that the session has ended. The reason is that error. */
export const sessionEnd = session.signal;
export const hasSession = key !== null;

// A page must not show the data of a session that ended in another tab, or before the Back button.
for (const event of ["storage", "pageshow"]) {
  addEventListener(event, () => storedKey() === key || location.reload());
}

/** The headers of every API request. "none" keeps an agent from using its default token. */
export function sessionHeaders() {
  return { "X-Weft-Session": key ?? "none" };
}

/** @param {Error} error The server's answer that the session has ended. */
export function endSession(error) {
  localStorage.removeItem(UNCONFIRMED_NAME);
  session.abort(error);
}

/** @type {ReturnType<typeof identity> | undefined} */
let asked;
const knownAccount = () => (asked ??= identity());

/** Whether access control is on, and nobody is signed in. */
export async function isAnonymous() {
  return key === null && Boolean((await knownAccount())?.ACLs);
}

/** Shows who is signed in. "Sign out" needs no server, so a bad session cannot lock the user out. */
export function accountPanel() {
  const name = h("div", { class: "muted" });
  const panel = h("div", { class: "stack" }, name, key !== null && button("Sign out", signOut));
  sessionEnd.onabort = () => redraw(name);
  knownAccount().then((account) => {
    if (!account || sessionEnd.aborted) return;
    if (!account.ACLs) name.append("Access control is off");
    else if (key !== null) name.append(account.Description || `Token ${account.AccessorID.slice(0, 8)}`);
    else name.replaceWith(button("Sign in", () => dialog("Sign in", "Sign in", signIn, fields())));
  });
  return panel;
}

export function signInForm() {
  return card(null, form("Sign in", signIn, fields()));
}

/** Finishes the sign-in with which the browser returns from an identity provider. */
export async function finishProviderSignIn() {
  await startSession(takeCallback());
}

/** A button for each auth method of the type `oidc`. It stays empty if there is none. */
function providerButtons() {
  const [element, problem] = [h("div", { class: "stack" }), h("div", { role: "alert" })];
  listMethods().then((methods) => {
    if (!methods.length) return;
    const buttons = methods.map(({ Name, DisplayName }) => {
      const leave = () =>
        leaveForProvider(Name).catch((error) => redraw(problem, notice("bad", messageOf(error))));
      return button(`Sign in with ${DisplayName || Name}`, leave, "primary");
    });
    element.append(
      h("div", { class: "row" }, buttons),
      problem,
      h("p", { class: "muted" }, "Or use a token:"),
    );
  });
  return element;
}

function fields() {
  return [
    providerButtons(),
    field("Token", "token", { type: "password", required: true, hint: "An ACL token's secret, or a JWT." }),
    field("Auth method", "method", { hint: "For a JWT only: the name of the method that verifies it." }),
  ];
}

/** @returns {Promise<{ACLs: boolean, AccessorID: string, Description: string} | null>} */
async function identity() {
  const response = await fetch(ENDPOINT, { headers: sessionHeaders() }).catch(() => null);
  return response?.ok ? response.json() : null;
}

/** @param {Record<string, string>} values */
async function signIn({ token, method }) {
  const proof = method.trim()
    ? { AuthMethod: method.trim(), BearerToken: token.trim() }
    : { Token: token.trim() };
  await startSession(proof);
}

/** @param {Record<string, string | undefined>} proof */
async function startSession(proof) {
  const response = await fetch(ENDPOINT, { method: "POST", body: JSON.stringify(proof) });
  if (!response.ok) throw new Error((await response.text()) || `Sign-in failed: HTTP ${response.status}.`);
  localStorage.setItem(STORAGE_NAME, (await response.json()).Key);
  await leaveSession();
}

async function signOut() {
  localStorage.removeItem(STORAGE_NAME);
  await leaveSession();
}

/** Ends the session with which this page loaded. Its key is gone already, so the request may fail. */
async function leaveSession() {
  localStorage.removeItem(UNCONFIRMED_NAME);
  if (key !== null) {
    const options = { method: "DELETE", headers: sessionHeaders(), signal: AbortSignal.timeout(SIGN_OUT_MS) };
    await fetch(ENDPOINT, options).catch(() => null);
  }
  location.reload();
}

function storedKey() {
  try {
    return localStorage.getItem(STORAGE_NAME);
  } catch {
    return null; // The browser blocks storage for this site.
  }
}
