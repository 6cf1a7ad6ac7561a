// HTTP client. The server is either a node or `mesh30k dashboard`, which proxies reads to a node and signs commands.

const TOKEN = '#token=';

// Move the token out of the URL, which users may share. Avoid a cookie, because browsers send cookies to every port.
if (location.hash.startsWith(TOKEN)) {
  sessionStorage.setItem('token', location.hash.slice(TOKEN.length));
  history.replaceState(null, '', location.pathname);
}
addEventListener('hashchange', () => location.hash.startsWith(TOKEN) && location.reload());

export class Refusal extends Error {
  /** @param {Api['Problem']} problem */
  constructor({ type, detail }) {
    super(detail);
    this.type = type;
  }
}

async function ask(path, options) {
  const answer = await fetch(path, options).catch(() => {
    throw new Error(`the ${signer ? 'dashboard server' : 'node'} is not responding`);
  });
  if (!answer.ok) throw new Refusal(await answer.json());
  return answer.json();
}

/**
 * @template {keyof Paths} P
 * @param {P} path
 * @returns {Promise<Answer<P>>}
 */
export const read = (path, id = '', query = '') => ask(path.replace('{id}', id) + query);

/** @returns {Promise<World>} */
export const world = () => ask('/page/data/world.json');

const headers = { authorization: `Bearer ${sessionStorage.getItem('token')}` };

/** @type {Signer | null} Null when a node serves the dashboard directly. */
export const signer = await fetch('/signer', { headers }).then((answer) => (answer.ok ? answer.json() : null), () => null);

/**
 * @param {'preview' | 'execute'} step
 * @returns {Promise<Outcome>}
 */
export const send = (step, request) => ask(`/signer/${step}`, { method: 'POST', headers, body: JSON.stringify(request) });
