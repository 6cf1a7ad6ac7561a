// Nodes and validators: their lists and their pages. Lists are in the order of the ids, and rank nothing.

import { badge, empty } from '../table.js';
import { count, country, element, percent, plural, shape } from '../text.js';
import { SLOW_MS, get, getValidators } from './api.js';
import {
  PAGE_ROWS, accountLink, blockLink, callout, capital, day, fields, figures, grid, hint, knownNames, line, link, moment, money, nodeLink, note, pager, panel, quoted, wholeId,
} from './widgets.js';

const COUNTING = 'The node that serves this page counts the votes. Unless it is a validator, it may see only those that made the quorum.';

/** It is normal for a volunteer to be offline. @param {Api['NodeEntry']} entry @returns {HTMLElement} */
const presence = (entry) => (entry.is_online ? badge('online', 'none') : badge('offline', entry.is_validator ? 'fail' : 'wait'));
/** @param {string} text @returns {HTMLElement} */
const tag = (text) => element('span', { class: 'tag' }, text);
/** @param {Api['SigningRecord']} record */
const signedShare = ({ signed_blocks: signed, missed_blocks: missed }) => percent(signed, signed + missed);

/** @param {Api['SigningRecord']} record @returns {SVGElement} */
function signingBar({ signed_blocks: signed, missed_blocks: missed }) {
  const width = signed + missed ? (100 * signed) / (signed + missed) : 0;
  return shape('svg', { class: 'signing', 'aria-hidden': 'true' },
    missed > 0 && shape('rect', { class: 'vote-no', width: '100%', height: '100%' }), shape('rect', { class: 'vote-yes', width: `${width}%`, height: '100%' }));
}

/** @param {Api['NodeEntry'][]} validators @returns {HTMLElement} */
export const validatorTable = (validators) => grid('Validators', [['Validator'], ['Signed', 'number'], ['Missed', 'number'], ['Share', 'number share']], validators.map((entry) => {
  const { signing } = entry;
  const name = [nodeLink(entry, 'validator'), !entry.is_online && ' ', !entry.is_online && presence(entry)];
  return signing ? [name, count(signing.signed_blocks), count(signing.missed_blocks), [signedShare(signing), signingBar(signing)]] : [name, '–', '–', '–'];
}));

/** @returns {Promise<View>} */
export async function validatorsPage() {
  const [validators, set] = await Promise.all([getValidators(), get('/v1/validators', { reuseMs: SLOW_MS })]);
  const candidates = set.candidates.map(({ node, is_standby: isStandby, expires }) => [nodeLink({ node }), isStandby ? 'standby' : 'waits for a seat', day(expires)]);
  return {
    title: 'Validators',
    beside: [hint(`A block is final once ${count(set.quorum)} of ${plural(set.validators.length, 'validator has', 'validators have')} signed it.`)],
    body: [
      panel('Signed and missed blocks', [validatorTable(validators), hint(COUNTING)], hint(`epoch ${count(set.epoch)}`)),
      candidates.length > 0 && panel('Candidates', [grid('Candidates', [['Node'], ['State'], ['Approved until', 'number']], candidates)]),
    ],
  };
}

/** @param {Visit} visit @returns {Promise<View>} */
export async function nodesPage(visit) {
  const { nodes, next } = await get('/v1/nodes', { query: { limit: PAGE_ROWS, from: visit.query.get('from') } });
  const columns = [['Node'], ['State'], ['Region', 'extra'], ['Joined', 'extra'], ['Days of service', 'number']];
  const rows = nodes.map((entry) => [
    [nodeLink(entry), entry.is_validator && tag('validator')], presence(entry), country(entry.region), entry.joined_at ? day(entry.joined_at) : '–', count(entry.days_of_service),
  ]);
  return {
    title: 'Nodes',
    beside: [hint('In the order in which they joined.')],
    body: [element('div', { class: 'panel' }, rows.length ? grid('Nodes', columns, rows) : empty('There are no more nodes.'), pager(visit, 'from', next))],
  };
}

/** @param {Api['NodeEntry']} entry @param {number} now @returns {HTMLElement} */
function profile(entry, now) {
  const { name, contact, joined_at: joined } = entry;
  return panel('Profile', [
    fields([
      ['Name', name ? quoted(name) : note('none; its owner can publish one with mesh30k node profile')],
      ['Contact', contact && quoted(contact)],
      ['Region', country(entry.region)],
      ['Joined', joined ? moment(joined, now) : null],
      ['Days of service', count(entry.days_of_service)],
      ['Account', accountLink(entry.account, { isWhole: true })],
      ['Peer id', wholeId(entry.peer_id)],
    ]),
    (name || contact) && hint('The node’s owner wrote the name and the contact. Nobody checks them, and names are not unique.'),
  ]);
}

/** @param {Api['SigningRecord']} record @param {Child} [aside] @returns {HTMLElement} */
const signingPanel = (record, aside) => panel('Record as a validator', [
  figures([['Signed blocks', count(record.signed_blocks)], ['Missed blocks', count(record.missed_blocks)], ['Share signed', signedShare(record)]]),
  signingBar(record),
  hint('Counted since block ', blockLink(record.since), `. ${COUNTING}`),
], aside);

/** @param {Api['NodeEntry']} entry @returns {Child[]} */
const besideTitle = (entry) => [entry.name && element('p', { class: 'subtitle' }, quoted(entry.name)), presence(entry)];

/** @param {Visit} visit @returns {Promise<View>} */
export async function nodePage({ id, now }) {
  const entry = await get('/v1/nodes/{id}', { id });
  return {
    title: capital(knownNames.node(entry.node)),
    beside: [...besideTitle(entry), entry.is_validator && tag('validator')],
    body: [profile(entry, now), entry.signing && signingPanel(entry.signing, link(`#validator/${entry.node}`, 'Validator’s page'))],
  };
}

/** @param {Visit} visit @returns {Promise<View>} */
export async function validatorPage({ id, now }) {
  const [entry, set] = await Promise.all([get('/v1/nodes/{id}', { id }), get('/v1/validators')]);
  const seat = set.validators.find(({ node }) => node === entry.node);
  const isCandidate = set.candidates.some(({ node }) => node === entry.node);
  return {
    title: `Validator ${entry.node}`,
    beside: besideTitle(entry),
    body: [
      !seat && callout('wait', nodeLink({ node: entry.node }), isCandidate ? ' is approved as a validator, and has no seat yet.' : ' is not a validator now.'),
      entry.signing && signingPanel(entry.signing),
      seat && panel('Seat', [fields([
        ['Node', line(nodeLink({ node: entry.node }), set.leaving.includes(entry.node) && tag('leaving'))],
        ['Bonded stake', money(seat.bonded_uftns)],
        ['Term ends', seat.term_ends ? moment(seat.term_ends, now) : null],
        ['Validator key', wholeId(seat.validator_key)],
      ])]),
      profile(entry, now),
    ],
  };
}
