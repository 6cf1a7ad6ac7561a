// Asking whoever serves the page: a node, or a dashboard, which passes reads on and signs.

const TOKEN = '#token=';

// Out of the address, which people send each other; not into a cookie, which goes to every port.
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
    throw new Error(`the ${signer ? 'dashboard' : 'node'} does not answer`);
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

/** @type {Signer | null} None on a node's own page. */
export const signer = await fetch('/signer', { headers }).then((answer) => (answer.ok ? answer.json() : null), () => null);

/**
 * @param {'preview' | 'execute'} step
 * @returns {Promise<Outcome>}
 */
export const send = (step, request) => ask(`/signer/${step}`, { method: 'POST', headers, body: JSON.stringify(request) });
