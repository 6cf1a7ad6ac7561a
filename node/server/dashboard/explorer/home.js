// The explorer's home page, and the results of a search.

import { count, element, plural } from '../text.js';
import { SLOW_MS, get, getChain, getValidators } from './api.js';
import { blockTable } from './blocks.js';
import { emissionsChart, emissionsTile, getSummary } from './carbon.js';
import { validatorTable } from './nodes.js';
import { proposalCard } from './proposals.js';
import { callout, capital, fromNow, grid, halves, hint, link, panel, prunedNotice, quoted } from './widgets.js';

const BLOCKS_SHOWN = 10;
const PROPOSALS_SHOWN = 3;
/** The longest text that the node searches for. */
const SEARCH_BYTES_MAX = 128;
/** @type {Record<Api['SolePower'], string>} */
const SOLE_POWERS = { operator: 'one key can freeze the network', votes: 'the founder alone can pass a vote', validator: 'one node makes all blocks' };

/** @param {string} href @param {string} name @param {{ value: string, note: string }} figure @returns {HTMLElement} */
const tile = (href, name, { value, note }) => element('a', { href }, element('span', {}, name), element('b', {}, value), element('small', {}, note));

/** @returns {Promise<View>} */
export async function homePage() {
  const [chain, { blocks }, validators, { proposals, more }, carbon] = await Promise.all([
    getChain(),
    get('/v1/blocks', { query: { limit: BLOCKS_SHOWN } }),
    getValidators(SLOW_MS),
    get('/v1/proposals', { query: { unsettled: true, limit: PROPOSALS_SHOWN }, reuseMs: SLOW_MS }),
    getSummary('24h'),
  ]);

  const { height, time } = blocks[0] ?? chain;
  const online = validators.filter((entry) => entry.is_online).length;
  const chart = carbon.is_complete && emissionsChart(carbon);
  return {
    title: 'The ledger',
    body: [
      element('div', { class: 'summary' },
        tile(`#block/${height}`, 'Newest block', { value: count(height), note: fromNow(Math.min(time, chain.now), chain.now) }),
        tile('#validators', 'Validators', { value: `${count(online)} of ${count(validators.length)}`, note: 'online' }),
        tile('#proposals', 'Proposals', { value: count(proposals.length + more), note: 'open, or waiting to take effect' }),
        tile('#carbon', 'Carbon, last 24 h', emissionsTile(carbon))),
      chain.one_party.length > 0 && callout('warn', `This network is run by one party: ${chain.one_party.map((power) => SOLE_POWERS[power]).join(', ')}.`),
      halves(
        [panel('Newest blocks', [blockTable(blocks, validators, chain.now)], link('#blocks', 'All blocks'))],
        [
          proposals.length > 0 && panel('Open proposals', proposals.map((row) => proposalCard(row, chain.now)), link('#proposals', 'All proposals')),
          panel('Validators', [validatorTable(validators)], link('#validators', 'All validators')),
        ],
      ),
      chart && panel('Carbon, last 24 h', [chart], link('#carbon', 'All carbon data')),
    ],
  };
}

/** @param {Visit} visit @returns {Promise<View>} */
export async function searchPage({ query }) {
  const text = query.get('text')?.trim() ?? '';
  const isSearchable = text !== '' && new TextEncoder().encode(text).length <= SEARCH_BYTES_MAX;
  const hits = isSearchable ? await get('/v1/search', { query: { text } }) : [];
  const href = (/** @type {Api['SearchHit']} */ { kind, id }) => `#${kind}/${id}`;
  const title = 'Search';
  // A validator has two pages, and that of its node links to the other.
  const distinct = hits.filter(({ kind, id }) => kind !== 'validator' || !hits.some((other) => other.kind === 'node' && other.id === id));
  if (distinct.length === 1) return { title, body: [], redirect: href(distinct[0]) };

  if (hits.length) {
    const rows = hits.map((hit) => [link(href(hit), `${capital(hit.kind)} ${hit.id}`), hit.title && quoted(hit.title)]);
    return { title, beside: [hint(`${plural(hits.length, 'result')} for `, quoted(text))], body: [element('div', { class: 'panel' }, grid('Results', [['Page'], ['Name or title']], rows))] };
  }

  const chain = await getChain();
  return {
    title,
    body: [
      panel('Nothing found', [
        text && element('p', { class: 'next' }, 'Nothing on the ledger matches ', quoted(text.slice(0, SEARCH_BYTES_MAX)), '.'),
        hint('Check for typing errors. Search for a whole address or peer id, for the start of a transaction id or of a node’s name, or for the number of a block, proposal or node.'),
        hint('A new node or transaction appears as soon as its block is final. This page keeps looking.'),
      ]),
      /^[0-9a-f]{64}$/i.test(text) && prunedNotice(chain.complete_from, 'It cannot find the transactions in them.'),
    ],
  };
}
