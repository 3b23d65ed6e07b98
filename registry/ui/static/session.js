// The page's half of a session. The other half is a cookie that scripts cannot read.
// Neither half works alone, and the browser never stores the token.

const ENDPOINT = new URL("../v1/ui-session", import.meta.url);
const HOME = new URL("./", import.meta.url);
// One origin may serve several clusters, each under its own path.
const STORAGE_KEY = `weft-session ${HOME.pathname}`;

/**
 * @typedef {object} Identity
 * @property {boolean} ACLs False if access control is off.
 * @property {boolean} SignedIn
 * @property {string} Name The token's description.
 * @property {string} AccessorID
 * @property {string} Datacenter
 */

function storedKey() {
  try {
    return localStorage.getItem(STORAGE_KEY);
  } catch {
    return null; // The browser blocks storage for this site.
  }
}

export function isSignedIn() {
  return storedKey() !== null;
}

/** The headers for every API request. "none" keeps an agent from using its default token. */
export function sessionHeaders() {
  return { "X-Weft-Session": storedKey() ?? "none" };
}

/** The address of the sign-in page, which returns to the current view. */
export function signInAddress() {
  if (location.pathname === `${HOME.pathname}sign-in`) return `sign-in${location.search || "?next="}`;
  return `sign-in?${new URLSearchParams({ next: location.href.slice(HOME.href.length) })}`;
}

/** The view that led to the sign-in page. It is always a page of this UI. */
export function returnAddress() {
  const next = new URL(`./${new URLSearchParams(location.search).get("next") ?? ""}`, HOME).href;
  return next.startsWith(HOME.href) ? next : HOME.href;
}

/**
 * Goes to the sign-in page if the response says that the session has ended.
 * @param {Response} response
 */
export function sessionEnded(response) {
  if (response.headers.get("WWW-Authenticate") !== "Weft-Session") return false;
  localStorage.removeItem(STORAGE_KEY);
  location.replace(`${signInAddress()}&ended`);
  return true;
}

/** @returns {Promise<Identity>} */
export async function whoAmI() {
  const response = await fetch(ENDPOINT, { headers: sessionHeaders() });
  if (sessionEnded(response) || !response.ok) throw new Error(await response.text());
  return response.json();
}

/** @param {{Token: string} | {AuthMethod: string, BearerToken: string}} proof */
export async function signIn(proof) {
  const response = await fetch(ENDPOINT, { method: "POST", body: JSON.stringify(proof) });
  if (!response.ok) throw new Error(await response.text());
  const { Key } = await response.json();
  if (isSignedIn()) await endSession();
  localStorage.setItem(STORAGE_KEY, Key);
}

export async function signOut() {
  await endSession();
  location.assign(signInAddress());
}

/** Forgets the key first, so the session ends in this browser even if no server answers. */
async function endSession() {
  const headers = sessionHeaders();
  localStorage.removeItem(STORAGE_KEY);
  await fetch(ENDPOINT, { method: "DELETE", headers, signal: AbortSignal.timeout(3000) }).catch(() => {});
}

// A page must not show the data of a session that ended in another tab, or before the Back button.
const keyAtLoad = storedKey();
for (const event of ["storage", "pageshow"]) {
  addEventListener(event, () => {
    if (storedKey() !== keyAtLoad) location.reload();
  });
}
