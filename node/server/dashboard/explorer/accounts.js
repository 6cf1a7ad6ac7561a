// The page of an account, and the table of its history.

import { empty } from '../table.js';
import { count, element } from '../text.js';
import { get } from './api.js';
import {
  PAGE_ROWS, accountLink, blockLink, capital, fields, figures, grid, hint, knownNames, line, link, money, nodeLink, note, pager, panel, prunedNotice, quoted, wholeId,
} from './widgets.js';

/** Says what happened, and links the transaction. @param {Api['HistoryRow']} row @returns {Child[]} */
function movement({ reason: kind, transaction }) {
  const what = capital(kind?.replaceAll('-', ' ') ?? 'no payment');
  if (!transaction) return [line(what), kind === 'missing-blocks' && note('the sum of the movements in blocks that this node lacks')];

  const { id, operation, account, to, memo, succeeded } = transaction;
  const href = `#transaction/${id}`;
  if (!succeeded) return [link(href, capital(operation)), note(kind ? 'rejected; only the fee was paid' : 'rejected')];
  if (!kind || kind === 'fee') return [link(href, capital(operation)), kind && note('fee')];

  const party = kind === 'received' ? ['from ', accountLink(account)] : kind === 'sent' && to ? ['to ', accountLink(to)] : [operation];
  return [link(href, what), note(...party, memo && ': ', memo && quoted(memo))];
}

/** @param {Api['HistoryRow'][]} rows @returns {HTMLElement} */
export function historyTable(rows) {
  if (!rows.length) return empty('No money has moved yet.');
  return grid('History', [['What'], ['Amount', 'number'], ['Balance', 'number extra'], ['Block', 'number']], rows.map((row) => [
    movement(row),
    money(row.amount_uftns, { unit: '', isChange: true }),
    row.balance_uftns === null || row.balance_uftns === undefined ? line('–') : money(row.balance_uftns, { unit: '' }),
    row.height ? blockLink(row.height) : line('–'),
  ]));
}

/** @param {Visit} visit @returns {Promise<View>} */
export async function accountPage(visit) {
  const { id, query } = visit;
  const [account, history, { nodes: [node] }] = await Promise.all([
    get('/v1/accounts/{id}', { id }),
    get('/v1/accounts/{id}/history', { id, query: { limit: PAGE_ROWS, cursor: query.get('cursor') } }),
    get('/v1/nodes', { query: { account: id } }),
  ]);

  /** @type {[string, Child, Child][]} */
  const funds = [['Balance', money(account.balance_uftns), `at block ${count(account.height)}`]];
  if (account.staked_uftns) funds.push(['Staked', money(account.staked_uftns), 'including stake that is unbonding']);
  if (account.grant_uftns) funds.push(['Grant', money(account.grant_uftns), 'can pay nothing but fees']);
  const name = knownNames.account(id);
  return {
    title: name ? `Account of ${name}` : 'Account',
    body: [
      element('div', { class: 'panel' }, figures(funds), fields([
        ['Address', wholeId(account.account)],
        ['Node', node ? nodeLink(node) : 'none'],
        ['Transactions sent', count(account.next_nonce)],
      ])),
      prunedNotice(history.complete_from, 'Older rows of this history may be missing. The balance is complete.'),
      panel('History', [historyTable(history.rows), pager(visit, 'cursor', history.next, ['Newest', 'Older'])], hint('newest first, in FTNS')),
    ],
  };
}
