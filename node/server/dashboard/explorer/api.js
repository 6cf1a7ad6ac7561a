// Reads the ledger's routes for the explorer's pages. It keeps large integers exact, and waits when a gateway limits the rate.

import { Refusal, request } from '../client.js';

const TIMEOUT_MS = 10_000;
/** The most attempts of one request while the gateway answers 429. */
const ATTEMPTS = 4;
const PAUSE_DEFAULT_S = 5;
const PAUSE_MAX_S = 60;
/** How long to reuse an answer that rarely changes. */
export const SLOW_MS = 30_000;

/** No request starts before this time. */
let pausedUntil = 0;
/** @type {Map<string, { expires: number, answer: Promise<any> }>} */
const cache = new Map();

/** Returns true while requests wait for the gateway's rate limit. */
export const isPaused = () => performance.now() < pausedUntil;

/** @param {unknown} error */
export const isNotFound = (error) => error instanceof Refusal && error.status === 404;

/**
 * A reviver for `JSON.parse`. An old browser passes no source, and `exactAmount` then marks the rounded number.
 * @param {string} _key @param {unknown} value @param {{ source?: string }} [context]
 */
function keepExact(_key, value, context) {
  const isRounded = typeof value === 'number' && !Number.isSafeInteger(value);
  return isRounded && context?.source && /^-?\d+$/.test(context.source) ? BigInt(context.source) : value;
}

/** @param {string} url @returns {Promise<any>} */
async function download(url) {
  for (let attempt = 1; ; attempt += 1) {
    while (isPaused()) await new Promise((resolve) => { setTimeout(resolve, pausedUntil - performance.now()); });
    try {
      const answer = await request(url, { cache: 'no-store', signal: AbortSignal.timeout(TIMEOUT_MS) });
      return JSON.parse(await answer.text(), keepExact);
    } catch (error) {
      if (!(error instanceof Refusal) || error.status !== 429) throw error;
      pausedUntil = performance.now() + 1000 * Math.min(PAUSE_MAX_S, Math.max(1, error.retryAfterS || PAUSE_DEFAULT_S));
      if (attempt === ATTEMPTS) throw error;
    }
  }
}

/**
 * Reads a route. An integer beyond 2^53 arrives as a bigint, so convert amounts before any arithmetic.
 * @template {keyof Paths} P
 * @param {P} path
 * @param {{ id?: string | number, query?: Record<string, string | number | boolean | null>, reuseMs?: number }} [options]
 *   Null parameters are left out. With `reuseMs`, equal requests share one answer for that long.
 * @returns {Promise<Answer<P>>}
 */
export function get(path, { id = '', query = {}, reuseMs = 0 } = {}) {
  const parameters = new URLSearchParams(Object.entries(query).filter(([, value]) => value !== null).map(([name, value]) => [name, String(value)]));
  const url = path.replace(/\{\w+\}/, encodeURIComponent(id)) + (parameters.size ? `?${parameters}` : '');
  if (!reuseMs) return download(url);

  for (const [key, { expires }] of cache) if (expires < performance.now()) cache.delete(key);
  const known = cache.get(url);
  if (known) return known.answer;

  const answer = download(url);
  cache.set(url, { expires: performance.now() + reuseMs, answer });
  answer.catch(() => cache.delete(url));
  return answer;
}

/** Reads the chain's state. The header and the page share one request. */
export const getChain = () => get('/v1/chain', { reuseMs: 2000 });

/** Reads the current validators. `reuseMs` suits a page that only needs their names. @param {number} [reuseMs] */
export const getValidators = async (reuseMs) => (await get('/v1/nodes', { query: { validators: true, limit: 100 }, reuseMs })).nodes;
