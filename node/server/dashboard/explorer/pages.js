// The table of the explorer's pages. The explorer and the dashboard both show them, under the same links.

import { Refusal } from '../client.js';
import { say, sentence } from '../text.js';
import { accountPage } from './accounts.js';
import { blockPage, blocksPage, transactionPage } from './blocks.js';
import { carbonPage } from './carbon.js';
import { homePage, searchPage } from './home.js';
import { nodePage, nodesPage, validatorPage, validatorsPage } from './nodes.js';
import { proposalPage, proposalsPage } from './proposals.js';
import { callout, capital, hint, link, patch } from './widgets.js';

const NUMBER = /^\d{1,15}$/;
const NO_ID = /^$/;

/** @type {Map<string, { load: (visit: Visit) => Promise<View>, id: RegExp, list?: string }>} `list` is the page above it. */
const PAGES = new Map([
  ['home', { load: homePage, id: NO_ID }],
  ['search', { load: searchPage, id: NO_ID }],
  ['blocks', { load: blocksPage, id: NO_ID }],
  ['proposals', { load: proposalsPage, id: NO_ID }],
  ['validators', { load: validatorsPage, id: NO_ID }],
  ['nodes', { load: nodesPage, id: NO_ID }],
  ['carbon', { load: carbonPage, id: NO_ID }],
  ['account', { load: accountPage, id: /^ftns1[a-z0-9]{1,80}$/ }],
  ['transaction', { load: transactionPage, id: /^[0-9a-f]{64}$/i }],
  ['block', { load: blockPage, id: NUMBER, list: 'blocks' }],
  ['proposal', { load: proposalPage, id: NUMBER, list: 'proposals' }],
  ['validator', { load: validatorPage, id: NUMBER, list: 'validators' }],
  ['node', { load: nodePage, id: NUMBER, list: 'nodes' }],
]);

/** @param {string} hash @returns {Place} */
export function placeOf(hash) {
  const [path, query] = hash.replace(/^#\/?/, '').split('?');
  const [kind, ...id] = path.split('/');
  return { kind: kind || 'home', id: id.join('/'), query: new URLSearchParams(query) };
}

/** Returns the list that a page belongs to. @param {Place} place */
export const listOf = ({ kind }) => PAGES.get(kind)?.list;

/**
 * Loads a page. A link to nothing gives a page that says so. Other failures are thrown.
 * @param {Visit} visit @returns {Promise<View>}
 */
export async function loadPage(visit) {
  const page = PAGES.get(visit.kind);
  if (!page?.id.test(visit.id)) return { title: 'Page not found', isFinal: true, body: [hint('The link is incomplete or damaged. ', link('#', 'Go to the first page'))] };

  try {
    return await page.load(visit);
  } catch (error) {
    if (!(error instanceof Refusal) || ![400, 404].includes(error.status)) throw error;
    return { title: 'Not found', isFinal: error.status === 400, body: [callout('wait', sentence(error.message))] };
  }
}

/** What a page shows until it is loaded. @param {Place} place @returns {View} */
export const loading = ({ kind }) => ({ title: PAGES.has(kind) && kind !== 'home' ? capital(kind) : 'The ledger', body: [hint('Loading…')] });

/**
 * Shows a page in `root`, which has the markup of `#record-view`.
 * @param {HTMLElement} root @param {Place} place @param {View} view
 */
export function showPage(root, place, { title, beside = [], body }) {
  const part = (/** @type {string} */ selector) => /** @type {HTMLElement} */ (root.querySelector(selector));
  const list = listOf(place);
  part('.back').hidden = !list;
  part('.back').setAttribute('href', `#${list ?? ''}`);
  say(part('.back'), capital(list ?? ''));
  say(part('h1'), title);
  patch(part('.beside'), beside);
  patch(part('.record'), body);
}
