// Governance page: proposals with their tallies, delegation, validators and parameters.

import { read } from './client.js';
import { accountName, isMembershipClosed, isWorkPaid, loadMembers, nodeName, nowMs, ownAccounts, state, status } from './directory.js';
import { poll } from './poll.js';
import { route } from './router.js';
import { badge, empty, table } from './table.js';
import { at, block, count, date, draw, element, facts, percent, plural, say, sentence, shape, span, tokens } from './text.js';

const PAGE = 10;
/** The most proposals that one request may ask for. */
const PAGE_MAX = 200;
const OUTCOMES = {
  Active: ['open', 'frozen'], Queued: ['passed', 'none'], Canary: ['on trial', 'frozen'], Executed: ['in effect', 'none'],
  Defeated: ['rejected', 'wait'], Withdrawn: ['withdrawn', 'wait'], Canceled: ['cancelled', 'warn'], Failed: ['failed', 'fail'],
  RolledBack: ['rolled back', 'warn'],
};
const MAJORITIES = { ordinary: 'more yes than no', emergency: 'more yes than no', constitutional: 'two thirds' };
const ASSESSMENTS = { sound: 'none', concerns: 'warn', unsafe: 'fail' };

const nameOf = (account) => (isMembershipClosed() ? null : ownAccounts().find((key) => key.account === account)?.name) ?? accountName(account);

/** @type {Api['ProposalRow'][] | undefined} The latest proposals and the best supported open ones, newest first. */
export let proposals;
/** @type {Map<number, Api['ProposalDetail'] | null>} The proposals whose details are expanded. Null until they are loaded. */
const expanded = new Map();
/** @type {Api['ParameterRow'][]} */
let parameters = [];
/** @type {Set<number>} The open proposals on which one of the user's accounts can vote, and has not. */
let needed = new Set();
let limit = PAGE;

/** @param {Api['ProposalRow']} row */
export const outcome = ({ status }) => OUTCOMES[status] ?? [status, 'wait'];

/** @param {Api['ProposalRow'][]} shown */
function render(shown) {
  // Update the tally and time in place, so that the vote button is not replaced.
  draw(at('votes'), shown.map((row) => [row.proposal, row.status, row.changes]),
    () => (shown.length ? shown.map(article) : empty('No proposals yet. Use the buttons above, or run:', 'mesh30k gov propose parameters TITLE NAME=VALUE')));
  shown.forEach((row, place) => {
    const node = at('votes').children[place];
    const [bar, shares, left, own] = node.querySelectorAll('svg, :scope > div > p > span');
    const { yes, no, abstain } = row.tally;
    const parts = Object.entries({ yes, no, abstain }).filter(([, weight]) => weight);
    draw(bar, parts, () => stack(parts, row.total_power));
    const cast = parts.map(([name, weight]) => `${percent(weight, row.total_power)} ${name}`).join(', ');
    say(shares, cast ? `${row.is_tally_complete ? '' : 'At least '}${cast} (of total voting power)` : row.status === 'Active' ? 'No votes yet' : 'No votes');
    say(left, progress(row));
    say(own, ownVotes(row));
    node.querySelector('.needed').hidden = !needed.has(row.proposal);
    if (expanded.has(row.proposal)) showDetails(node, row);
  });
}

/**
 * States how the user's accounts voted. It names them only if there are several.
 * @param {Api['ProposalRow']} row
 */
function ownVotes({ voters = [] }) {
  const votes = voters.filter(({ choice, power }) => choice || power).map(({ account, choice, delegate }) => {
    const vote = `${choice ?? 'not voted'}${delegate ? ` through ${nameOf(delegate)}` : ''}`;
    return voters.length > 1 ? `${nameOf(account)}: ${vote}` : vote;
  });
  return votes.length ? `Your vote: ${votes.join(', ')}` : '';
}

/**
 * Says how many proposals need the user's vote.
 * @param {Api['ProposalPage']} page
 */
function showNeeded({ proposals: rows, more }) {
  needed = new Set(rows.map(({ proposal }) => proposal));
  const total = rows.length + more;
  say(at('governance-sum'), total ? `${plural(total, 'proposal needs', 'proposals need')} your vote.` : 'No proposal needs your vote.');
}

/** @param {Api['ProposalRow']} row */
function progress({ status, voting_ends: ends, executes_at: executes, forecast, reason }) {
  if (status === 'Queued') return executes && executes > nowMs() ? `Takes effect in ${span((executes - nowMs()) / 1e3)}` : 'Waiting to take effect';
  if (status !== 'Active') return sentence(reason ?? '');
  const now = !forecast ? '' : forecast.passes ? ' It would pass now.' : ` It would be rejected now: ${forecast.reason}.`;
  return `Ends in ${span((ends - nowMs()) / 1e3)}, on ${date(ends)}.${now}`;
}

/** @param {Api['ProposalRow']} row */
function article(row) {
  const { proposal, title, changes, status } = row;
  const button = { 'data-order': 'vote', 'data-proposal': proposal, 'data-about': `Proposal ${proposal}, which its author calls “${title}”.`, 'aria-label': `Vote on ${proposal}` };
  const [word, severity] = outcome(row);
  const details = element('details', { open: expanded.has(proposal) && '' },
    element('summary', {}, `Details of proposal ${proposal}`), element('dl', { class: 'facts' }), element('div', { class: 'about' }));
  details.addEventListener('toggle', () => {
    if (details.open) expanded.set(proposal, expanded.get(proposal) ?? null);
    else expanded.delete(proposal);
    reload();
  });
  return element('article', { class: 'vote' },
    element('div', {}, element('h3', {}, `${proposal}. ${title}`), element('div', { class: 'needed' }, badge('needs your vote', 'warn')), badge(word, severity)),
    ...changes.map((change) => element('p', { class: 'hint' }, change)),
    shape('svg', { viewBox: '0 0 100 6', preserveAspectRatio: 'none', 'aria-hidden': 'true' }),
    element('div', {}, element('p', {}, element('span'), element('span', { class: 'hint' }), element('span', { class: 'hint' })),
      status === 'Active' ? element('button', button, 'Vote…') : null),
    details);
}

/** @param {Api['ProposalRow']} row */
function showDetails(node, row) {
  const { proposer, track, topic, tally, quorum, total_power: total, voting_ends: ends, executes_at: executes } = row;
  const power = (weight) => `${row.has_equal_votes ? plural(weight, 'vote') : tokens(weight)} (${percent(weight, total)})`;
  const turnout = tally.yes + tally.no + tally.abstain;
  facts(node.querySelector('dl'), [
    ['Proposer', proposer ? nameOf(proposer) : 'the ledger, because a term ends'],
    ['Track', `${track}: needs ${MAJORITIES[track]}`], ['Topic', topic], ['Quorum', power(quorum)],
    ['Turnout', `${power(turnout)}, ${turnout >= quorum ? 'meets' : 'below'} the quorum`],
    ['Deadline', `${date(ends)}${row.is_extended ? ', extended after a late swing' : ''}`],
    [row.status === 'Active' ? 'Earliest execution' : 'Execution', executes && date(executes)],
  ]);
  const detail = expanded.get(row.proposal);
  draw(node.querySelector('.about'), detail && [detail.description, detail.findings], () => detail && [
    detail.description && block(detail.description),
    ...detail.findings.flatMap(({ reviewer, assessment, text }) => [
      element('p', {}, badge(assessment, ASSESSMENTS[assessment]), ` Finding of reviewer ${nameOf(reviewer)}`), text && block(text)]),
  ]);
}

function stack(parts, total) {
  let end = 0;
  return parts.map(([name, weight]) => {
    const width = (100 * weight) / total;
    end += width;
    return shape('rect', { class: `vote-${name}`, x: end - width, width, height: 6 });
  });
}

const showParameters = table(at('parameter-list'), {
  label: 'Parameters',
  size: 8,
  columns: [['Name'], ['Value', 'number'], ['Allowed range', 'number extra']],
  key: (/** @type {Api['ParameterRow']} */ row) => row.name,
  cells: ({ name, description, value, min, max }) => [{ text: name, note: description }, count(value), max > Number.MAX_SAFE_INTEGER ? `from ${count(min)}` : `${count(min)} to ${count(max)}`],
});

function searchParameters() {
  const text = at('parameter-search').value.trim().toLowerCase();
  showParameters(parameters.filter(({ name }) => name.includes(text)), ['No parameter matches this search.'], text);
}

const reload = poll(['governance', 'overview'], () => (route.view === 'overview' ? 5000 : 1000), async () => {
  await status();
  const voters = `voters=${ownAccounts().map(({ account }) => account).join(',')}`;
  const page = await read('/v1/proposals', '', `?limit=${limit}&${voters}`);
  const waiting = route.view === 'governance' ? await read('/v1/proposals', '', `?needs_vote=true&limit=${limit}&${voters}`) : null;
  if (waiting) showNeeded(waiting);
  // Many new proposals must not hide an older one that has support, or that needs the user's vote.
  const oldest = page.proposals.at(-1)?.proposal ?? 0;
  const others = new Map([...(state?.proposals ?? []), ...(waiting?.proposals ?? [])].map((row) => [row.proposal, row]));
  const older = [...others.values()].filter(({ proposal }) => proposal < oldest).sort((one, other) => other.proposal - one.proposal);
  proposals = [...page.proposals, ...older];
  for (const id of route.view === 'governance' ? [...expanded.keys()] : []) {
    const detail = await read('/v1/proposals/{id}', id);
    if (expanded.has(id)) expanded.set(id, detail);
  }
  at('votes-more').hidden = !page.more || limit >= PAGE_MAX;
  render(proposals);
});
poll(['governance'], () => 2000, async () => {
  at('delegation').hidden = (await status()).kind === 'private';
  if (at('delegation').hidden) return;
  const answers = await Promise.all(ownAccounts().map(({ account }) => read('/v1/delegations/{account}', account)));
  facts(at('delegation-facts'), answers.map(({ account, topics }) => {
    const delegates = [...new Set(topics.flatMap(({ delegate }) => delegate ?? []))].map((to) => {
      const own = topics.filter(({ delegate }) => delegate === to).map(({ topic }) => topic);
      return `${own.length === topics.length ? 'all topics' : own.join(', ')} to ${nameOf(to)}`;
    });
    return [nameOf(account), delegates.join('; ') || 'not delegated'];
  }));
});
poll(['governance'], () => 10000, async () => {
  const [rows, { validators, quorum, next, epoch }] = await Promise.all([read('/v1/parameters'), read('/v1/validators'), loadMembers()]);
  // Prices and fees rarely matter in a private mesh, so list them last.
  const rank = ({ name }) => Number(!isWorkPaid() && name.includes('uftns'));
  parameters = rows.sort((one, other) => rank(one) - rank(other));
  searchParameters();
  facts(at('validator-facts'), [
    ['Current', validators.map(({ node }) => nodeName(node)).join(', ')], ['Next', next?.map(nodeName).join(', ')],
    ['Quorum', `${quorum} of ${validators.length}`], ['Epoch', count(epoch)],
  ]);
});
at('parameter-search').addEventListener('input', searchParameters);
at('votes-more').addEventListener('click', () => {
  limit += PAGE;
  reload();
});
