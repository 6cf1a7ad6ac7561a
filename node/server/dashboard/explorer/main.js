// Entry point of the explorer: navigation, search, slow polling and the network's health.

import { Refusal } from '../client.js';
import { at, element, say, sentence, span } from '../text.js';
import { getChain, isPaused } from './api.js';
import { listOf, loadPage, loading, placeOf, showPage } from './pages.js';
import { patch } from './widgets.js';

const POLL_MS = 10_000;
const TICK_MS = 500;
/** The verdict is out of date after this long without a newer answer. */
const SILENCE_MS = 25_000;

/** @type {HTMLElement} */
const root = at('record-view');
const heading = /** @type {HTMLElement} */ (root.querySelector('h1'));
const problem = /** @type {HTMLElement} */ (root.querySelector('.problem'));

/**
 * The state of the open page. Each navigation replaces it, which discards the answers for the previous page.
 * @param {Place} place
 */
const newTab = (place) => ({ place, isLoading: false, isFinal: false, triedAt: 0, error: /** @type {Error | null} */ (null) });
let tab = newTab(placeOf(location.hash));

/** @type {Api['ChainRow'] | undefined} */
let chain;
/** When the gateway's clock last advanced. `Date` keeps running while a laptop sleeps. */
let heardAt = Date.now();
let isUnreachable = false;

/** @param {number} time */
const since = (time) => Math.abs(Date.now() - time);
/** A cache or a hung node repeats its last answer, so only a changed clock counts as news. */
const isStale = () => isUnreachable || since(heardAt) > SILENCE_MS;

/** Returns the severity and the words of the verdict. @returns {[string, string]} */
function health() {
  if (tab.error instanceof Refusal && tab.error.status === 401) return ['wait', 'Login needed'];
  if (isPaused()) return ['warn', 'The gateway is busy: waiting'];
  if (isUnreachable) return ['fail', 'No response from this gateway'];
  if (!chain) return ['wait', 'Connecting'];
  if (isStale()) return ['warn', `Out of date: no news for ${span(10 * Math.floor(since(heardAt) / 10_000))}`];
  return [chain.verdict.level === 'ok' ? 'none' : chain.verdict.level, chain.verdict.summary];
}

/** @returns {Child[]} */
function trouble() {
  const { error } = tab;
  if (!error) return [];
  if (error instanceof Refusal && error.status === 401) {
    return ['This node needs a login. ', element('a', { href: `.${location.hash}` }, 'Open this page in its dashboard')];
  }
  return [`${sentence(error.message)} What this page shows may be out of date. It will try again.`];
}

function showHealth() {
  const [severity, words] = health();
  at('health').dataset.severity = severity;
  say(at('health'), words);
  patch(problem, trouble());
  document.body.toggleAttribute('data-stale', isStale() || tab.error !== null);
  say(document.querySelector('title'), [heading.textContent, severity !== 'none' && words, chain?.chain ?? 'mesh30k'].filter(Boolean).join(' · '));
}

/** Reads the health, and returns the node's time. */
async function loadHealth() {
  try {
    const news = await getChain();
    if (news.now !== chain?.now) heardAt = Date.now();
    chain = news;
    isUnreachable = false;
    say(at('chain'), news.chain);
    return news.now;
  } catch (error) {
    isUnreachable = true;
    throw error;
  }
}

async function refresh() {
  const mine = tab;
  mine.isLoading = true;
  try {
    // A click need not wait for the health, if the node's time is known.
    const isClick = !mine.triedAt && !isUnreachable && since(heardAt) < POLL_MS;
    const now = chain && isClick ? chain.now + since(heardAt) : await loadHealth();
    const view = mine.isFinal ? null : await loadPage({ ...mine.place, now });
    mine.error = null;
    if (view && mine === tab) {
      mine.isFinal = view.isFinal ?? false;
      if (view.redirect) location.replace(view.redirect);
      else showPage(root, mine.place, view);
    }
  } catch (error) {
    // A TypeError is a bug in the explorer, not a failed request.
    if (error instanceof TypeError) reportError(error);
    else if (!(error instanceof Refusal)) isUnreachable = true;
    mine.error = /** @type {Error} */ (error);
  }
  mine.isLoading = false;
  mine.triedAt = Date.now();
  showHealth();
}

function tick() {
  if (!document.hidden && !tab.isLoading && since(tab.triedAt) >= POLL_MS) refresh();
  showHealth();
}

function navigate() {
  const place = placeOf(location.hash);
  tab = newTab(place);
  for (const link of at('pages').children) link.ariaCurrent = link.dataset.page === (listOf(place) ?? place.kind) ? 'page' : null;
  at('find').value = place.kind === 'search' ? place.query.get('text') ?? '' : '';
  showPage(root, place, loading(place));
  refresh();
}

addEventListener('hashchange', () => {
  navigate();
  scrollTo(0, 0);
  heading.focus({ preventScroll: true });
});
at('search').addEventListener('submit', (/** @type {Event} */ event) => {
  event.preventDefault();
  const hash = `#search?${new URLSearchParams({ text: at('find').value.trim() })}`;
  if (hash === location.hash) navigate();
  else location.hash = hash;
});
at('skip').addEventListener('click', () => heading.focus());
document.addEventListener('visibilitychange', tick);
setInterval(tick, TICK_MS);
navigate();
