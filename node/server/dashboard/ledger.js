// Ledger page: what the work of a period cost and emitted, and the balances of the accounts.

import { read } from './client.js';
import { isMembershipClosed, isWorkPaid, loadMembers, nodeName, ownAccounts, state } from './directory.js';
import { historyTable } from './explorer/accounts.js';
import { get } from './explorer/api.js';
import { emissionsTile, emitted } from './explorer/carbon.js';
import { patch, shortAccount } from './explorer/widgets.js';
import { showFootprint } from './footprint.js';
import { poll } from './poll.js';
import { onRoute, route, setQuery } from './router.js';
import { table } from './table.js';
import { amount, at, count, country, date, emissions, exactAmount, facts, mass, plural, say, span, tokens } from './text.js';

const PERIODS = { '24h': 'in the last 24 hours', '7d': 'in the last 7 days', all: 'since the genesis' };
const MOVEMENTS_SHOWN = 10;

const period = () => Object.keys(PERIODS).find((name) => name === route.query.get('period')) ?? '24h';
let isComplete = false;
/** The account that the page shows as the user's. Empty if there is none. */
let ownAccount = '';

/** Returns the value and the note of a tile that shows the emissions of the last 24 hours. */
export const carbonTile = async () => emissionsTile(await read('/v1/carbon/summary'));

/** @param {{ account: string, node?: number | null }} row */
function accountName({ account, node }) {
  const key = ownAccounts().find((own) => own.account === account);
  if (key && !isMembershipClosed()) return key.name;
  return node === null || node === undefined ? shortAccount(account) : nodeName(node);
}

/** @param {Api['AccountSummary']} row */
function nameCell(row) {
  const isThisNode = row.node === state?.status.node;
  const isOwn = ownAccounts().some(({ account }) => account === row.account);
  return { text: accountName(row), href: `#account/${row.account}`, tags: [isThisNode ? 'this node' : isOwn && 'your key'] };
}

/** @param {Api['Use']} work */
const workCell = (work) => (work.parts ? { text: emitted(work), note: plural(work.parts, 'part') } : '–');

const showAccounts = table(at('account-list'), {
  label: 'Accounts',
  size: 10,
  columns: [
    ['Account'], ['Available', 'number money'], ['Staked', 'number money extra'],
    ['Spent', 'number money'], ['Earned', 'number money extra'], ['Emitted by its tasks', 'number emitted'], ['Emitted on its node', 'number emitted'],
  ],
  key: (/** @type {Api['AccountSummary']} */ row) => row.account,
  cells: (row) => [
    nameCell(row), exactAmount(row.balance_uftns), amount(row.staked_uftns),
    amount(row.requested.total_uftns), amount(row.hosted.base_uftns), workCell(row.requested), workCell(row.hosted),
  ],
});

/** @param {Api['AccountSummary']} row */
function showOwn(row) {
  const { requested, hosted } = row;
  const money = (uftns) => (isWorkPaid() ? tokens(uftns) : null);
  const grant = row.account === state?.account?.account && state.account.grant_uftns;
  say(at('account-sum'), accountName(row));
  facts(at('account-funds'), [
    ['Available', isWorkPaid() ? `${exactAmount(row.balance_uftns)} FTNS, including what a payment needs for its fee` : null],
    ['Staked', money(row.staked_uftns)],
    ['Grant for fees', grant ? money(grant) : null],
  ]);
  say(at('account-period'), `Work ${PERIODS[period()]}`);
  facts(at('account-work'), [
    ['Spent', money(requested.total_uftns)],
    ['Waived', requested.waived_premium_uftns ? money(requested.waived_premium_uftns) : null],
    ['Earned', money(hosted.base_uftns)],
    ['Your tasks', plural(requested.parts, 'part')],
    ['Emitted by your tasks', requested.parts ? emissions(requested) : null],
    ['Saved by your tasks', requested.energy_mj ? mass(requested.baseline_ug - requested.carbon_ug).join(' ') : null],
    ['Run on your node', row.node ? plural(hosted.parts, 'part') : null],
    ['Emitted on your node', hosted.parts ? emissions(hosted) : null],
  ]);
}

/** Loads the newest movements of the user's money. */
async function loadMovements() {
  at('movements').hidden = !ownAccount || !isWorkPaid();
  if (at('movements').hidden) return;
  const { rows } = await get('/v1/accounts/{id}/history', { id: ownAccount, query: { limit: MOVEMENTS_SHOWN } });
  at('movements-all').href = `#account/${ownAccount}`;
  patch(at('movement-list'), [historyTable(rows)]);
}

/**
 * Says what the figures leave out.
 * @param {Api['CarbonSummary']} summary
 */
function caveats({ missing_blocks: missing, is_truncated: isTruncated, countries }) {
  return [
    isWorkPaid() && countries.some(({ name }) => country(name) === 'unknown')
      && 'A requester’s country is unknown until reviewers attest it. Until then, “saved” compares its work with the mean of all countries.',
    missing > 0 && `This node lacks ${plural(missing, 'block')} since the genesis. The figures leave out their work.`,
    isTruncated && 'There are too many countries, grids or accounts to count each one. Their rows leave out some work, but the totals include it.',
  ].filter(Boolean).join(' ');
}

/** @param {Api['CarbonSummary']} summary */
function render(summary) {
  const since = summary.since ? `, from ${date(summary.since)}` : '';
  say(at('ledger-sum'), `${plural(summary.total.parts, 'part')} ${PERIODS[period()]}${since}`);
  say(at('ledger-caveats'), caveats(summary));
  showFootprint(summary);
  // Tasks without `--key` are paid by the node's account, so prefer the account that has requested work.
  const candidates = [...ownAccounts().map(({ account }) => account), state?.account?.account];
  const rows = candidates.flatMap((candidate) => summary.accounts.filter(({ account }) => account === candidate));
  const own = rows.find(({ requested }) => requested.parts) ?? rows[0];
  at('account').hidden = !own;
  ownAccount = own?.account ?? '';
  if (own) showOwn(own);
  say(at('accounts-title'), isMembershipClosed() ? 'Members' : 'Accounts');
  const listed = summary.more_accounts ? `the most active requesters and nodes, without ${count(summary.more_accounts)} more` : 'requesters and nodes';
  say(at('accounts-sum'), isWorkPaid() ? `${listed}; amounts in FTNS` : '');
  showAccounts(summary.accounts, ['No accounts are known yet.'], period());
}

const refresh = poll(['ledger'], () => (isComplete ? 5000 : 250), async (isCurrent) => {
  await loadMembers();
  const asked = period();
  const accounts = ownAccounts().map(({ account }) => account).join(',');
  const summary = await read('/v1/carbon/summary', '', `?period=${asked}&accounts=${accounts}`);
  if (!isCurrent() || asked !== period()) return;
  isComplete = summary.is_complete;
  at('ledger-body').hidden = !isComplete;
  if (!isComplete) return say(at('ledger-sum'), 'Still scanning blocks…');
  render(summary);
  await loadMovements();
});

/** @param {Api['LiveState']} news */
export function show({ status, now_us: now }) {
  facts(at('block-facts'), [
    ['Last final block', { text: `${count(status.final_height)}, ${span(now / 1e6 - status.final_time / 1e3)} ago`, href: `#block/${status.final_height}` }],
    ['Leader', status.leader === null ? null : { text: nodeName(status.leader), href: `#validator/${status.leader}` }],
    ['Mempool', plural(status.mempool, 'transaction')],
  ]);
}

function markPeriod() {
  for (const button of at('periods').children) button.ariaPressed = String(button.value === period());
}

onRoute(markPeriod);
at('periods').addEventListener('click', ({ target }) => {
  if (!target.value) return;
  setQuery('period', target.value);
  markPeriod();
  refresh();
});
