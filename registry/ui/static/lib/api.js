/** Requests to the HTTP API, in the user's session. Paths are relative to `/v1/`. */

import { noteHidden } from "./hidden.js";
import { endSession, sessionHeaders } from "./session.js";
import { toast } from "./widgets.js";

/** @typedef {Record<string, string | number | boolean | string[] | null | undefined>} Query */
/** @typedef {{query?: Query, json?: unknown, body?: BodyInit, signal?: AbortSignal}} Options */

const BASE = new URL("../../v1/", import.meta.url); // relative, for proxies that add a sub-path
const TIMEOUT_MS = 15_000;

export class ApiError extends Error {
  /**
   * @param {number} status 0 if no response came.
   * @param {string} message
   * @param {string | null} [code] The header X-Weft-Code.
   * @param {Record<string, any>} [facts] The header X-Weft-Facts.
   */
  constructor(status, message, code, facts = {}) {
    super(message);
    this.status = status;
    this.code = code;
    this.facts = facts;
  }
}

/**
 * A template tag that escapes its values.
 * @param {TemplateStringsArray} parts
 * @param {...string} values
 */
export function path(parts, ...values) {
  if (values.some((segment) => segment === "." || segment === "..")) {
    throw new ApiError(400, 'A browser cannot request the names "." and "..". Use the command line.');
  }
  return String.raw(parts, ...values.map(encodeURIComponent));
}

/**
 * Leaves out empty values, and repeats a name for each value of a list.
 * @param {Query} query
 */
export function queryString(query) {
  const pairs = Object.entries(query).flatMap(([name, values]) =>
    [values]
      .flat()
      .filter((value) => value || value === 0)
      .map((value) => [name, String(value)]),
  );
  return pairs.length ? `?${new URLSearchParams(pairs)}` : "";
}

/**
 * Throws ApiError unless the request succeeds. A request with its own `signal` has no time limit.
 * @param {string} method
 * @param {string} route
 * @param {Options} [options]
 */
export async function request(method, route, { query = {}, json, body, signal } = {}) {
  const response = await fetch(BASE + route + queryString(query), {
    method,
    headers: sessionHeaders(),
    body: json === undefined ? body : JSON.stringify(json),
    cache: "no-store",
    signal: signal ?? AbortSignal.timeout(TIMEOUT_MS),
  }).catch(() => {
    const doubt = ["PUT", "DELETE"].includes(method)
      ? " It may have made the change, so look before you try again."
      : "";
    throw new ApiError(0, `The server did not respond.${doubt}`);
  });
  if (response.ok) return response;
  const fromProxy = response.headers.get("Content-Type")?.includes("html");
  const message = fromProxy ? "" : (await response.text()).trim();
  const text = message || `The request failed with status ${response.status}.`;
  const facts = JSON.parse(response.headers.get("X-Weft-Facts") ?? "{}");
  const error = new ApiError(response.status, text, response.headers.get("X-Weft-Code"), facts);
  if (response.headers.get("WWW-Authenticate") === "Weft-Session") endSession(error);
  throw error;
}

/**
 * @param {string} method
 * @param {string} route
 * @param {Options} [options]
 * @returns {Promise<any>} The response's JSON or text, or null if it is empty.
 */
export async function send(method, route, options) {
  const response = await request(method, route, options);
  for (const warning of JSON.parse(response.headers.get("X-Weft-Warnings") ?? "[]"))
    toast(`Warning: ${warning}.`, "warn");
  const text = await response.text();
  if (!text) return null;
  const answer = response.headers.get("Content-Type")?.includes("json") ? JSON.parse(text) : text;
  if (method === "GET" && !route.startsWith("ui-session")) await noteHidden(answer, response.headers);
  return answer;
}

/**
 * @param {string} route
 * @param {Query} [query]
 */
export function get(route, query) {
  return send("GET", route, { query });
}

/**
 * The result of a request, or null if it fails with one of `statuses`.
 * @template T
 * @param {number[]} statuses
 * @param {Promise<T>} pending
 */
export async function unless(statuses, pending) {
  try {
    return await pending;
  } catch (error) {
    if (error instanceof ApiError && statuses.includes(error.status)) return null;
    throw error;
  }
}
