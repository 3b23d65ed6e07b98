/** Numbers, times and errors as text. */

const WHOLE = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const SHORT = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });

/** @param {number} n */
export const count = (n) => WHOLE.format(n);

/**
 * @param {number} n
 * @param {string} word
 */
export const plural = (n, word, words = `${word}s`) => `${count(n)} ${n === 1 ? word : words}`;

/** @param {number} perSecond */
export const rate = (perSecond) => `${SHORT.format(perSecond)}/s`;

/**
 * Only a share of exactly 1 shows as 100%.
 * @param {number} share
 */
export const percent = (share) => (share > 0.999 && share < 1 ? ">99.9%" : `${SHORT.format(share * 100)}%`);

/** @param {number} ms */
export const millis = (ms) => (ms < 1000 ? `${SHORT.format(ms)} ms` : `${SHORT.format(ms / 1000)} s`);

/** @param {number} n */
export function bytes(n) {
  const power = Math.min(4, Math.floor(Math.log10(Math.max(1, n)) / 3));
  return `${SHORT.format(n / 1000 ** power)} ${["B", "kB", "MB", "GB", "TB"][power]}`;
}

/** @param {number} seconds */
export function duration(seconds) {
  if (seconds < 120) return `${count(seconds)} s`;
  if (seconds < 2 * 3600) return `${count(seconds / 60)} min`;
  if (seconds < 2 * 86400) return `${count(seconds / 3600)} h`;
  return `${count(seconds / 86400)} days`;
}

/** @param {string | number} moment RFC 3339, or Unix milliseconds. */
export function relative(moment) {
  const seconds = (new Date(moment).getTime() - Date.now()) / 1000;
  return seconds > 0 ? `in ${duration(seconds)}` : `${duration(Math.abs(seconds))} ago`;
}

/**
 * The local time of day.
 * @param {string | number} moment
 */
export const clock = (moment) => new Date(moment).toLocaleTimeString("en-GB");

/** @param {string} text A sentence of the server, which writes times in UTC. */
export const withLocalTimes = (text) => text.replace(/\d{4}-\d\d-\d\dT[\d:]{8}Z/g, clock);

/** @param {unknown} error */
export const messageOf = (error) => (error instanceof Error ? error.message : String(error));
