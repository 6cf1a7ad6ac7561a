// Hash router. A route is `#/PAGE[/ID][?QUERY]`, so every view has a URL that works under any path prefix.

import { at, say } from './text.js';

const PAGES = ['overview', 'tasks', 'models', 'plans', 'nodes', 'ledger', 'governance', 'agents', 'events', 'map'];
/** The view that shows one item of a page. An event is shown on the Events page itself. */
const DETAILS = { nodes: 'node', agents: 'agent', tasks: 'task', plans: 'plan', runs: 'run' };
/** The explorer's pages, each with the page that it belongs to. They all use the view `record`. */
const RECORDS = new Map(Object.entries({
  account: 'ledger', transaction: 'ledger', block: 'ledger', blocks: 'ledger', node: 'nodes',
  proposal: 'governance', proposals: 'governance', validator: 'governance', validators: 'governance',
}));

/** The current route. `view` names the visible element, which is the login form if the page requires a token. */
export const route = { page: '', id: '', view: '', query: new URLSearchParams() };
const listeners = [];
let needsLogin = (_page) => false;
let health = '';

/** Calls `listener` after every navigation. */
export const onRoute = (listener) => listeners.push(listener);

/** Shows the first route. `isLocked` returns true for the pages that currently require a login. */
export function start(isLocked) {
  needsLogin = isLocked;
  addEventListener('hashchange', () => {
    const before = `${route.page}/${route.view}/${route.id}`;
    navigate();
    if (before === `${route.page}/${route.view}/${route.id}`) return;
    scrollTo(0, 0);
    heading().focus({ preventScroll: true });
  });
  at('skip').addEventListener('click', () => heading().focus());
  navigate();
}

/** Shows the view that the URL names. */
export function navigate() {
  const [path, query] = location.hash.replace(/^#\/?/, '').split('?');
  const [name, id = ''] = path.split('/');
  // Runs belong to the Plans page.
  const page = name === 'runs' ? 'plans' : RECORDS.get(name) ?? (name || 'overview');
  const isKnown = PAGES.includes(page) && /^[\w-]*$/.test(id);
  const view = page === 'login' || needsLogin(page) ? 'login' : !isKnown ? 'missing' : RECORDS.has(name) ? 'record' : (id && DETAILS[name]) || page;
  Object.assign(route, { page, id, view, query: new URLSearchParams(query) });
  for (const element of at('main').children) element.hidden = element.id !== `${view}-view`;
  for (const link of at('pages').querySelectorAll('a')) link.ariaCurrent = link.dataset.page === page ? 'page' : null;
  listeners.forEach((listener) => listener());
  retitle();
}

/** Sets or clears a query parameter without adding a history entry. */
export function setQuery(name, value) {
  if (value) route.query.set(name, value);
  else route.query.delete(name);
  const query = String(route.query).replaceAll('%3A', ':');
  history.replaceState(null, '', `${location.hash.split('?')[0] || '#/'}${query && `?${query}`}`);
}

const heading = () => at(`${route.view}-view`).querySelector('h1');

/** Sets the heading of a detail view. */
export function setHeading(text) {
  say(heading(), text);
  retitle();
}

/** Sets the health summary in the window title, where it is visible from other tabs. */
export function setHealth(words) {
  health = words;
  if (route.view) retitle();
}

const retitle = () => say(document.querySelector('title'), [heading().textContent, health, 'mesh30k'].filter(Boolean).join(' · '));
