/**
 * The browser's part of OpenID Connect's code flow. Only the servers talk to the provider.
 * The tab that begins a sign-in keeps a nonce, without which the servers refuse the code.
 */

const API = new URL("../../v1/", import.meta.url);
const HOME = new URL("../", import.meta.url);
// The server redirects from this address to HOME, with the provider's parameters after FRAGMENT.
const REDIRECT_URI = new URL("oidc/callback", HOME).href;
const FRAGMENT = "#oidc?";
const STORAGE_NAME = `weft-oidc ${HOME.pathname}`;
const NONCE_BYTES = 32;
const TIMEOUT_MS = 30_000; // the server may wait for a slow provider

/** @typedef {{method: string, nonce: string, state: string, page: string}} Flow */

/** @returns {Promise<{Name: string, DisplayName: string}[]>} None if the server fails. */
export async function listMethods() {
  return call("internal/ui/oidc-auth-methods").catch(() => []);
}

/**
 * Sends this tab to the provider's sign-in page.
 * @param {string} method
 */
export async function leaveForProvider(method) {
  const random = crypto.getRandomValues(new Uint8Array(NONCE_BYTES));
  const nonce = Array.from(random, (byte) => byte.toString(16).padStart(2, "0")).join("");
  const body = { AuthMethod: method, RedirectURI: REDIRECT_URI, ClientNonce: nonce };
  const url = new URL((await call("acl/oidc/auth-url", body)).AuthURL);
  if (!["https:", "http:"].includes(url.protocol)) {
    throw new Error("The identity provider's address is not http(s). Tell your operator.");
  }
  /** @type {Flow} */
  const flow = { method, nonce, state: url.searchParams.get("state") ?? "", page: location.href };
  sessionStorage.setItem(STORAGE_NAME, JSON.stringify(flow));
  location.assign(url);
}

export function isCallback() {
  return location.hash.startsWith(FRAGMENT);
}

/**
 * Replaces the provider's parameters in the address with the page that the user wanted.
 * Returns what a session needs as proof, or throws.
 */
export function takeCallback() {
  const query = new URLSearchParams(location.hash.slice(FRAGMENT.length));
  history.replaceState(null, "", HOME);
  /** @type {Flow | null} */
  const flow = JSON.parse(sessionStorage.getItem(STORAGE_NAME) ?? "null");
  // This comes first, so that a stranger's link can neither end the flow nor put its words on the page.
  if (!flow || flow.state !== query.get("state")) {
    throw new Error("This sign-in did not begin in this tab, or has expired. Sign in again.");
  }
  sessionStorage.removeItem(STORAGE_NAME);
  history.replaceState(null, "", flow.page);
  if (query.has("error")) {
    const cause = [query.get("error"), query.get("error_description")].filter(Boolean).join(": ");
    const remedy = query.get("error") === "invalid_scope" ? "; correct the auth method's OIDCScopes" : "";
    throw new Error(`The identity provider refused: ${cause}${remedy}`);
  }
  return {
    AuthMethod: flow.method,
    ClientNonce: flow.nonce,
    State: flow.state,
    Code: query.get("code") ?? "",
    Iss: query.get("iss") ?? "",
  };
}

/**
 * Sends no session, because it may have ended.
 * @param {string} route
 * @param {object} [body]
 */
async function call(route, body) {
  const response = await fetch(API + route, {
    method: body ? "POST" : "GET",
    headers: { "X-Weft-Session": "none" },
    body: body && JSON.stringify(body),
    signal: AbortSignal.timeout(TIMEOUT_MS),
  }).catch(() => {
    throw new Error("The server did not respond.");
  });
  if (response.ok) return response.json();
  const fromProxy = response.headers.get("Content-Type")?.includes("html");
  throw new Error((!fromProxy && (await response.text())) || `Sign-in failed: HTTP ${response.status}.`);
}
