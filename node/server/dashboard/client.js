// HTTP client. The server is either a node or `mesh30k dashboard`, which proxies requests to a node and signs commands.
// All URLs are relative, so the dashboard also works under a path behind a reverse proxy.

const TOKEN = /[#?&]token=([^&]*)/;
/** Tabs of different nodes behind one proxy share an origin, so the key includes the path. */
const KEY = `token ${location.pathname}`;
/** Holds a refused token during the reload that follows the refusal. */
const REFUSED_KEY = `refused ${location.pathname}`;

// Move the token out of the URL, which users may share. Avoid a cookie, because browsers send cookies to every port.
const given = location.hash.match(TOKEN);
if (given) {
  sessionStorage.setItem(KEY, given[1]);
  history.replaceState(null, '', location.hash.replace(TOKEN, '').replace(/^([^?]*)&/, '$1?').replace(/^#?/, '#').replace(/^#$/, '#/'));
}
addEventListener('hashchange', () => TOKEN.test(location.hash) && location.reload());

const token = sessionStorage.getItem(KEY);
const wasRefused = Boolean(token) && sessionStorage.getItem(REFUSED_KEY) === token;
sessionStorage.removeItem(REFUSED_KEY);

/** `isRefused` is true once the server has rejected the token. `isLocked` is true if even the live stream requires a login. */
export const session = { hasToken: Boolean(token), isRefused: wasRefused, isLocked: false, onChange() {} };
export const isLoggedIn = () => session.hasToken && !session.isRefused;

/** Stores a token. Reloading the page discards all data that the previous token gave access to. @param {string} text */
export function setToken(text) {
  sessionStorage.setItem(KEY, text);
  location.reload();
}

// A new tab starts without a token, and asks the open tabs for theirs. In localStorage, the token would outlive the browser, and
// the next program on this port could read it.
const tabs = new BroadcastChannel(KEY);
tabs.addEventListener('message', ({ data }) => {
  if (data.wantsToken && isLoggedIn()) tabs.postMessage({ token });
  if (data.token && !token) setToken(data.token);
  if (data.logsOut && session.hasToken) endLogin();
});
if (!token) tabs.postMessage({ wantsToken: true });

/** Logs out of all tabs of this dashboard. */
export function logOut() {
  tabs.postMessage({ logsOut: true });
  return endLogin();
}

/** Revokes the token, and forgets it even if the server cannot be reached. */
async function endLogin() {
  session.hasToken = false;
  sessionStorage.removeItem(KEY);
  await post('/v1/logout', {}).catch(() => null);
  discardPage();
}

let isDiscarded = false;

/**
 * Reloads the page, which removes everything that the token has loaded, from the DOM and from memory. A logout also makes the
 * server refuse the open requests, and a second reload would abort the first.
 */
function discardPage() {
  if (isDiscarded) return;
  isDiscarded = true;
  location.reload();
}

export class Refusal extends Error {
  /** @param {number} status @param {Partial<Api['Problem']>} problem @param {number} retryAfterS 0 if the server names no time. */
  constructor(status, { type, detail }, retryAfterS = 0) {
    // A reverse proxy sends its own errors as HTML.
    super(detail ?? (status > 501 ? 'the node is not responding' : `the server or its proxy returned HTTP status ${status}`));
    this.status = status;
    this.type = type ?? '';
    this.retryAfterS = retryAfterS;
  }
}

/** @param {boolean} isStream Whether the server has refused the live stream. */
function onRefused(isStream) {
  if (isStream ? session.isLocked : session.isRefused) return;
  if (token && !session.isRefused) {
    sessionStorage.setItem(REFUSED_KEY, token);
    discardPage();
  }
  Object.assign(session, { isRefused: true, isLocked: session.isLocked || isStream }).onChange();
}

/** Sends a request with the token, and throws unless it succeeds. */
export async function request(path, options = {}, bearer = token) {
  const headers = { ...options.headers, ...(bearer && { authorization: `Bearer ${bearer}` }) };
  const answer = await fetch(path.replace(/^\//, ''), { ...options, headers }).catch(() => {
    throw new Error('the node is not responding');
  });
  if (answer.ok) return answer;
  if (answer.status === 401 && bearer === token) onRefused(path === '/v1/live');
  throw new Refusal(answer.status, await answer.json().catch(() => ({})), Number(answer.headers.get('retry-after')) || 0);
}

const json = async (path, options) => (await request(path, options)).json();
const withId = (path, id) => path.replace(/\{\w+\}/, encodeURIComponent(id));
const posted = (body) => ({ method: 'POST', headers: { 'content-type': 'application/json' }, body: JSON.stringify(body) });

/**
 * @template {keyof Paths} P
 * @param {P} path
 * @param {string | number} id
 * @param {AbortSignal} [signal]
 * @returns {Promise<Answer<P>>}
 */
export const read = (path, id = '', query = '', signal) => json(withId(path, id) + query, { signal });

/**
 * @template {keyof Paths} P
 * @param {P} path
 * @param {Posted<P>} body
 * @returns {Promise<Answer<P, 'post'>>}
 */
export const post = (path, body, id = '') => json(withId(path, id), posted(body));

/**
 * Reads server-sent events until the stream ends.
 * @param {(name: string, data: string) => void} onEvent
 */
export async function readEvents(body, onEvent) {
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = '';
  let name = '';
  let data = [];
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    const lines = (rest + chunk.value).split('\n');
    rest = lines.pop() ?? '';
    for (const line of lines) {
      const value = line.slice(line.indexOf(':') + 1).replace(/^ /, '');
      if (line.startsWith('event:')) name = value;
      else if (line.startsWith('data:')) data.push(value);
      else if (!line) {
        if (data.length) onEvent(name, data.join('\n'));
        name = '';
        data = [];
      }
    }
  }
}

/**
 * Like `post`, for a route that answers with server-sent events.
 * @template {keyof Paths} P
 * @param {P} path
 * @param {Posted<P>} body
 * @param {AbortSignal} signal
 * @param {(name: string, data: string) => void} onEvent
 */
export async function postForEvents(path, body, signal, onEvent) {
  const answer = await request(path, { ...posted(body), signal });
  await readEvents(answer.body, onEvent);
}

/**
 * Stores a file in the node's blob store.
 * @param {Blob} body
 * @returns {Promise<Api['BlobRef']>}
 */
export const upload = (body) => json('/v1/blobs', { method: 'POST', headers: { 'content-type': 'application/octet-stream' }, body });

/** @returns {Promise<World>} */
export const world = () => json('page/data/world.json');

/** @type {Signer | null} Null if the user is not logged in, or if the server holds no key for signing commands. */
export const signer = token ? await json('signer').catch(() => null) : null;

/**
 * @param {'preview' | 'execute'} step
 * @returns {Promise<Outcome>}
 */
export const send = (step, order) => json(`/signer/${step}`, posted(order));
