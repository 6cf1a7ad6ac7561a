// The list of blocks, and the pages of a block and of a transaction.

import { badge, empty } from '../table.js';
import { count, element, plural, sentence, short } from '../text.js';
import { SLOW_MS, get, getChain, getValidators, isNotFound } from './api.js';
import {
  PAGE_ROWS, accountLink, blockLink, callout, capital, fields, fromNow, grid, hint, line, link, moment, money, nodeLink, note, pager, panel, prunedNotice, quoted, wholeId,
} from './widgets.js';

/** The most recipients that the page of a transaction lists. */
const RECIPIENTS_MAX = 100;

/** @param {number} node @param {Api['NodeEntry'][]} validators */
const validatorLink = (node, validators) => nodeLink(validators.find((entry) => entry.node === node) ?? { node }, 'validator');
/** @param {Child[]} items @returns {HTMLElement} */
const stacked = (items) => element('ul', {}, ...items.map((item) => element('li', {}, item)));

/** @param {Api['BlockSummary'][]} blocks @param {Api['NodeEntry'][]} validators @param {number} now @returns {HTMLElement} */
export function blockTable(blocks, validators, now) {
  if (!blocks.length) return empty('This node has no such blocks.');
  return grid('Blocks', [['Block', 'tight'], ['Age', 'tight'], ['Proposer'], ['Transactions', 'number']], blocks.map(({ height, time, proposer, transactions }) => [
    blockLink(height), fromNow(Math.min(time, now), now), validatorLink(proposer, validators), transactions ? element('b', {}, count(transactions)) : note('0'),
  ]));
}

/** @param {Visit} visit @returns {Promise<View>} */
export async function blocksPage(visit) {
  const [page, validators] = await Promise.all([get('/v1/blocks', { query: { limit: PAGE_ROWS, before: visit.query.get('before') } }), getValidators(SLOW_MS)]);
  return {
    title: 'Blocks',
    beside: [hint('Every listed block is final.')],
    body: [
      prunedNotice(page.complete_from, 'The list ends there.'),
      element('div', { class: 'panel' }, blockTable(page.blocks, validators, visit.now), pager(visit, 'before', page.next, ['Newest', 'Older'])),
    ],
  };
}

/** Explains why the node lacks a block. @param {number} height @param {Error} error @returns {Promise<View>} */
async function missingBlock(height, error) {
  const chain = await getChain();
  const pruned = height > 0 && height < chain.complete_from && prunedNotice(chain.complete_from, 'An archive node keeps every block.');
  const other = height > chain.height ? callout('wait', 'This block does not exist yet. The newest one is ', blockLink(chain.height), '.') : callout('warn', sentence(error.message));
  return { title: `Block ${count(height)}`, body: [pruned || other] };
}

/** @param {Visit} visit @returns {Promise<View>} */
export async function blockPage(visit) {
  const from = Math.max(0, Math.trunc(Number(visit.query.get('from'))) || 0);
  let block;
  try {
    block = await get('/v1/blocks/{height}', { id: visit.id, query: { from, limit: PAGE_ROWS } });
  } catch (error) {
    if (!isNotFound(error)) throw error;
    return missingBlock(Number(visit.id), /** @type {Error} */ (error));
  }

  const validators = await getValidators(SLOW_MS);
  const { height, transactions, transaction_count: total = 0 } = block;
  const rows = transactions.map((id, place) => [count(from + place + 1), element('a', { class: 'id', href: `#transaction/${id}` }, id)]);
  const step = (/** @type {number} */ to, /** @type {string} */ text) => element('a', { class: 'button', href: `#block/${to}` }, text);
  return {
    title: `Block ${count(height)}`,
    beside: [badge('final', 'none'), element('div', { class: 'actions' }, height > 1 && step(height - 1, 'Previous'), step(height + 1, 'Next'))],
    isFinal: true,
    body: [
      element('div', { class: 'panel' }, fields([
        ['Time', moment(block.time)],
        ['Transactions', total ? count(total) : 'none'],
        ['Proposer', validatorLink(block.proposer, validators)],
        ['Certified by', block.certified_by.length > 0 && stacked(block.certified_by.map((node) => validatorLink(node, validators)))],
        ['Id', wholeId(block.id)],
        ['Parent', wholeId(block.parent)],
        ['Raft term', count(block.term)],
      ])),
      total > 0 && panel(plural(total, 'transaction'), [
        grid('Transactions', [['No.', 'tight'], ['Id']], rows),
        pager(visit, 'from', from + PAGE_ROWS < total ? from + PAGE_ROWS : null),
      ]),
    ],
  };
}

/** @param {Api['TransactionRow']} row @returns {HTMLElement} */
function resultBadge({ status, succeeded }) {
  if (status === 'unknown') return badge('not found', 'wait');
  if (status !== 'final') return badge('not final yet', 'warn');
  return succeeded ? badge('final', 'none') : badge('rejected', 'fail');
}

/** @param {Api['TransactionRow']} row @returns {[string, Child][]} */
const resultFields = ({ id, height, outcome, succeeded, fee_uftns: fee }) => [
  ['Rejected because', succeeded === false && outcome],
  ['Block', height ? blockLink(height) : null],
  ['Fee', fee === null || fee === undefined ? null : money(fee)],
  ['Id', wholeId(id)],
];

/** Lists what the commonest operations say, with links. @param {Api['TransactionContent']} content @returns {[string, Child][]} */
function operationFields({ transaction: { op }, created = [], description }) {
  if ('transfer' in op) return [['Amount', money(op.transfer.amount)], ['Memo', op.transfer.memo && quoted(op.transfer.memo)]];
  if ('vote' in op) {
    const { choice, proposal, reason } = op.vote;
    return [['Vote', line(element('b', {}, choice), ' on ', link(`#proposal/${proposal}`, `proposal ${proposal}`))], ['Reason', reason && quoted(reason)]];
  }

  const [made] = created;
  const kind = 'propose' in op ? 'proposal' : 'register_host' in op ? 'node' : null;
  return [
    ['Content', description.length > 0 && stacked(description)],
    ['Created', made && (kind && /^\d+$/.test(made) ? link(`#${kind}/${made}`, `${kind} ${made}`) : stacked(created.map(wholeId)))],
  ];
}

/** Shows a transaction whose content the node lacks: it is pending, pruned or unknown. @param {string} id @param {Error} error @returns {Promise<View>} */
async function missingTransaction(id, error) {
  const [row, chain] = await Promise.all([get('/v1/transactions/{id}', { id }), getChain()]);
  const isPending = row.status !== 'final' && row.status !== 'unknown';
  return {
    title: `Transaction ${short(id)}`,
    beside: [resultBadge(row)],
    body: [
      callout('wait', isPending ? 'This transaction waits for a final block. The page updates itself.' : sentence(error.message)),
      !isPending && prunedNotice(chain.complete_from, 'It cannot show the transactions in them.'),
      element('div', { class: 'panel' }, fields(resultFields(row))),
    ],
  };
}

/** @param {Visit} visit @returns {Promise<View>} */
export async function transactionPage({ id }) {
  let content;
  try {
    content = await get('/v1/transactions/{id}/content', { id });
  } catch (error) {
    if (!isNotFound(error)) throw error;
    return missingTransaction(id, /** @type {Error} */ (error));
  }

  const { transaction: { account, sponsor, nonce, op }, recipients } = content;
  const whole = (/** @type {string} */ address) => accountLink(address, { isWhole: true });
  const unlisted = recipients.length - RECIPIENTS_MAX;
  return {
    title: `Transaction ${short(id)}`,
    beside: [resultBadge(content)],
    isFinal: true,
    body: [
      content.succeeded === false && callout('fail', 'The ledger rejected this transaction. It had no effect, except for its fee.'),
      panel(capital(Object.keys(op)[0].replaceAll('_', ' ')), [fields([
        ['From', whole(account)],
        ['To', recipients.length > 0 && stacked([...recipients.slice(0, RECIPIENTS_MAX).map(whole), ...(unlisted > 0 ? [`and ${count(unlisted)} more`] : [])])],
        ...operationFields(content),
      ])]),
      panel('On the ledger', [fields([['Time', moment(content.time)], ...resultFields(content), ['Fee paid by', sponsor && whole(sponsor)], ['Nonce', count(nonce)]])]),
    ],
  };
}
