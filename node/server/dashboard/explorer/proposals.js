// Proposals: the card in a list, the list, and the page with the chart and the votes.

import { badge, empty } from '../table.js';
import { block, commandLine, count, date, element, percent, plural, sentence, shape, span } from '../text.js';
import { get } from './api.js';
import { PAGE_ROWS, accountLink, fields, grid, halves, hint, line, link, moment, money, note, pager, panel, quoted } from './widgets.js';

/** @type {Record<string, [string, string]>} The word and the severity of each status. */
const OUTCOMES = {
  Active: ['open', 'frozen'], Queued: ['passed', 'none'], Canary: ['on trial', 'frozen'], Executed: ['in effect', 'none'],
  Defeated: ['rejected', 'wait'], Withdrawn: ['withdrawn', 'wait'], Canceled: ['cancelled', 'warn'], Failed: ['failed', 'fail'],
  RolledBack: ['rolled back', 'warn'],
};
const MAJORITIES = { ordinary: 'more yes than no', emergency: 'more yes than no', constitutional: 'two thirds' };
const ASSESSMENTS = { sound: 'none', concerns: 'warn', unsafe: 'fail' };
const CHOICE_SEVERITIES = { yes: 'none', no: 'warn', abstain: 'wait' };
const CHOICES = /** @type {const} */ (['yes', 'no', 'abstain']);
const CARDS_PER_PAGE = 10;

/** Lets the dashboard add its button. @type {{ button: (row: Api['ProposalRow']) => Child }} */
export const voting = { button: () => null };

/** @param {Api['ProposalRow']} row */
export const outcome = ({ status }) => OUTCOMES[status] ?? [status, 'wait'];

/** @param {Integer} part @param {Integer} whole */
const share = (part, whole) => percent(Number(part), Number(whole));
/** Returns a length in a chart, in percent. @param {Integer} part @param {Integer} whole */
const length = (part, whole) => Math.min(100, (100 * Number(part)) / (Number(whole) || 1));
/** @param {Api['ProposalRow']} row */
const turnout = ({ tally }) => BigInt(tally.yes) + BigInt(tally.no) + BigInt(tally.abstain);
/** @param {Api['ProposalRow']} row @param {Integer} weight @returns {Child} */
const power = (row, weight) => (row.has_equal_votes ? plural(Number(weight), 'vote') : money(weight));

/** Says what happens next, or why the proposal failed. @param {Api['ProposalRow']} row @param {number} now @returns {string} */
function progress({ status, voting_ends: ends, executes_at: executes, forecast, reason }, now) {
  if (status === 'Queued') return executes && executes > now ? `Takes effect in ${span((executes - now) / 1e3)}` : 'Waiting to take effect';
  if (status !== 'Active') return sentence(reason ?? '');
  const prediction = !forecast ? '' : forecast.passes ? ' It would pass now.' : ` It would be rejected now: ${forecast.reason}.`;
  return `Ends in ${span((ends - now) / 1e3)}, on ${date(ends)}.${prediction}`;
}

/** Draws the votes as shares of all voting power, with a mark at the quorum. @param {Api['ProposalRow']} row @returns {SVGElement} */
function turnoutBar({ tally, total_power: total, quorum }) {
  let end = 0;
  const parts = CHOICES.filter((choice) => tally[choice]).map((choice) => {
    const width = length(tally[choice], total);
    end += width;
    return shape('rect', { class: `vote-${choice}`, x: `${end - width}%`, y: '20%', width: `${width}%`, height: '60%' });
  });
  const mark = `${length(quorum, total)}%`;
  return shape('svg', { class: 'turnout', 'aria-hidden': 'true' }, shape('rect', { class: 'track', y: '20%', width: '100%', height: '60%' }), ...parts,
    shape('line', { class: 'quorum', x1: mark, x2: mark, y2: '100%' }, shape('title', {}, `Quorum: ${share(quorum, total)}`)));
}

/**
 * @param {Api['ProposalRow']} row @param {number} now
 * @param {{ flag?: Child, ownVote?: string }} [viewer] What the dashboard knows about the user's vote.
 * @returns {HTMLElement}
 */
export function proposalCard(row, now, { flag, ownVote } = {}) {
  const { proposal, title, tally } = row;
  const cast = CHOICES.filter((choice) => tally[choice]).map((choice) => `${share(tally[choice], row.total_power)} ${choice}`).join(', ');
  const shares = cast ? `${row.is_tally_complete ? '' : 'At least '}${cast} (of total voting power)` : row.status === 'Active' ? 'No votes yet' : 'No votes';
  return element('article', { class: 'vote' },
    element('div', {}, element('h3', {}, `${proposal}. `, element('bdi', {}, title)), element('div', { class: 'needed' }, flag), badge(...outcome(row))),
    ...row.changes.map((change) => hint(change)),
    turnoutBar(row),
    element('div', {},
      element('p', {}, line(shares), element('span', { class: 'hint' }, progress(row, now)), element('span', { class: 'hint' }, ownVote)), voting.button(row)),
    element('a', { class: 'more', href: `#proposal/${proposal}` }, `Details of proposal ${proposal}`));
}

/** @returns {HTMLElement} */
export const noProposals = () => empty('No proposals yet. Anyone with FTNS for the deposit can open one:', 'mesh30k gov propose text TITLE');

/** @param {Visit} visit @returns {Promise<View>} */
export async function proposalsPage(visit) {
  const { proposals, more } = await get('/v1/proposals', { query: { limit: CARDS_PER_PAGE, before: visit.query.get('before') } });
  return {
    title: 'Proposals',
    beside: [proposals.length > 0 && hint('Newest first. The mark on each bar is the quorum.')],
    body: [element('div', { class: 'panel' },
      ...(proposals.length ? proposals.map((row) => proposalCard(row, visit.now)) : [noProposals()]),
      pager(visit, 'before', more ? proposals.at(-1)?.proposal : null, ['Newest', 'Older']))],
  };
}

/** Charts the choices as shares of the votes cast, and the turnout against the quorum. @param {Api['ProposalRow']} row @returns {Child[]} */
function voteChart(row) {
  const { tally, quorum, total_power: total } = row;
  const cast = turnout(row);
  const bars = CHOICES.map((choice) => element('li', {},
    element('b', {}, choice), line(power(row, tally[choice])), element('b', {}, share(tally[choice], cast)),
    shape('svg', { 'aria-hidden': 'true' }, shape('rect', { class: `vote-${choice}`, width: `${length(tally[choice], cast)}%`, height: '100%' }))));
  const bonuses = (tally.yes_bonus > 0 || tally.no_bonus > 0)
    && hint('Bonuses for roles and service add ', power(row, tally.yes_bonus), ' to yes, and ', power(row, tally.no_bonus), ' to no.');
  return [
    element('ul', { class: 'choices-chart', 'aria-label': 'Shares of the votes cast' }, ...bars),
    bonuses,
    element('p', { class: 'turnout-head' }, element('b', {}, `Turnout ${share(cast, total)}`), cast >= BigInt(quorum) ? badge('meets the quorum', 'none') : badge('below the quorum', 'warn')),
    turnoutBar(row),
    hint('The mark is the quorum: ', power(row, quorum), `, or about ${share(quorum, total)} of all voting power.`),
    !row.is_tally_complete && hint('The node has not counted every vote, so these figures are lower bounds.'),
  ];
}

/** @param {Api['ProposalDetail']} detail @param {number} now @returns {HTMLElement} */
function rules(detail, now) {
  const { proposer, track, executes_at: executes, conflicts } = detail;
  return fields([
    ['Proposer', proposer ? accountLink(proposer) : 'the ledger, because a term ends'],
    ['Track', `${track}: needs ${MAJORITIES[track]}`],
    ['Topic', detail.topic],
    ['Opened', moment(detail.opened_at)],
    ['Deadline', line(moment(detail.voting_ends, detail.status === 'Active' ? now : undefined), detail.is_extended && ', extended after a late swing')],
    [detail.status === 'Active' ? 'Execution, if voting runs to its deadline' : 'Execution', executes ? moment(executes) : null],
    ['Deposit', detail.deposit_uftns > 0 && money(detail.deposit_uftns)],
    ['Conflicts with', conflicts.length > 0 && line(...conflicts.flatMap((other) => [', ', link(`#proposal/${other}`, `proposal ${other}`)]).slice(1))],
  ]);
}

/** @param {Api['ProposalRow']} row @param {Api['BallotRow'][]} ballots @returns {HTMLElement} */
function ballotTable(row, ballots) {
  return grid('Votes', [['Account'], ['Vote'], ['Own power', 'number extra']], ballots.map(({ account, choice, reason, ...ballot }) => {
    const weight = ballot.power ?? ballot.power_at_vote ?? null;
    return [[accountLink(account), reason && note(quoted(reason))], badge(choice, CHOICE_SEVERITIES[choice]), weight === null ? '–' : power(row, weight)];
  }));
}

/** @param {Visit} visit @returns {Promise<View>} */
export async function proposalPage(visit) {
  const { id, query, now } = visit;
  // One more row than the page shows tells whether there is a next page.
  const [detail, ballots] = await Promise.all([
    get('/v1/proposals/{id}', { id }),
    get('/v1/proposals/{id}/votes', { id, query: { limit: PAGE_ROWS + 1, after: query.get('after') } }),
  ]);

  const isOpen = detail.status === 'Active';
  const next = progress(detail, now);
  const text = element('div', { class: 'panel about' },
    element('h2', { class: 'proposal-title' }, element('bdi', {}, detail.title)),
    detail.description && block(detail.description),
    detail.changes.length > 0 && element('ul', { class: 'changes', 'aria-label': 'What it changes' }, ...detail.changes.map((change) => element('li', {}, change))),
    rules(detail, now),
    isOpen && hint('To vote, run this with yes, no or abstain:'),
    isOpen && commandLine(`mesh30k gov vote ${detail.proposal} yes`));
  const findings = detail.findings.flatMap(({ reviewer, assessment, text: finding }) => [
    element('p', {}, badge(assessment, ASSESSMENTS[assessment]), ' Finding of reviewer ', accountLink(reviewer)), finding && block(finding)]);
  const votes = [
    ballots.length ? ballotTable(detail, ballots.slice(0, PAGE_ROWS)) : empty(isOpen ? 'No votes yet.' : 'No votes.'),
    pager(visit, 'after', ballots.length > PAGE_ROWS ? ballots[PAGE_ROWS - 1].account : null),
  ];
  return {
    title: `Proposal ${detail.proposal}`,
    beside: [badge(...outcome(detail)), element('div', { class: 'actions' }, voting.button(detail))],
    body: [
      halves(
        [text, findings.length > 0 && panel('Reviews', [element('div', { class: 'about' }, ...findings)])],
        [panel(isOpen ? 'Result so far' : 'Result', [next && element('p', { class: 'next' }, next), ...voteChart(detail)])],
      ),
      panel('Votes', votes, detail.tally.voters > 0 && hint(`${count(detail.tally.voters)} in all, sorted by account`)),
    ],
  };
}
