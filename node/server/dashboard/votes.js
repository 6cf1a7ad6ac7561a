// Governance page: proposals with their tallies, validators and parameters.

import { read } from './client.js';
import { isPrivate, loadMembers, nodeName, nowMs, status } from './directory.js';
import { poll } from './poll.js';
import { route } from './router.js';
import { badge, empty, table } from './table.js';
import { at, count, draw, element, facts, percent, say, sentence, shape, span } from './text.js';

const PAGE = 10;
const OUTCOMES = {
  Active: ['open', 'frozen'], Succeeded: ['passed', 'none'], Queued: ['passed', 'none'], Executed: ['in effect', 'none'],
  Defeated: ['rejected', 'wait'], Vetoed: ['vetoed', 'warn'], Failed: ['failed', 'fail'],
};

/** @type {Api['ProposalRow'][] | undefined} All proposals, newest first. */
export let proposals;
/** @type {Api['ParameterRow'][]} */
let parameters = [];
let limit = PAGE;

/** @param {Api['ProposalRow']} row */
export const outcome = ({ status }) => OUTCOMES[status] ?? [status, 'wait'];

function render() {
  if (!proposals) return;
  const shown = proposals.filter((row, place) => place < limit || row.status === 'Active');
  at('votes-more').hidden = shown.length === proposals.length;
  // Update the tally and time in place, so that the vote button is not replaced.
  draw(at('votes'), shown.map((row) => [row.proposal, row.status, row.changes]),
    () => (shown.length ? shown.map(article) : empty('No proposals yet. To propose a change to a parameter, run:', 'mesh30k gov propose TITLE NAME=VALUE')));
  shown.forEach((row, place) => {
    const [bar, shares, left] = at('votes').children[place].querySelectorAll('svg, p > span');
    const parts = Object.entries({ yes: row.yes, no: row.no, veto: row.veto, abstain: row.abstain }).filter(([, weight]) => weight);
    draw(bar, parts, () => stack(parts, row.total));
    const cast = parts.map(([name, weight]) => `${percent(weight, row.total)} ${name}`).join(', ');
    say(shares, cast ? `${cast} (of total voting power)` : row.status === 'Active' ? 'No votes yet' : 'No votes');
    const isPending = ['Succeeded', 'Queued'].includes(row.status);
    say(left, row.status === 'Active' ? `Ends in ${span((row.voting_ends - nowMs()) / 1e3)}` : isPending ? 'Waiting to take effect' : sentence(row.reason ?? ''));
  });
}

/** @param {Api['ProposalRow']} row */
function article(row) {
  const { proposal, title, changes, status } = row;
  const button = { 'data-order': 'vote', 'data-proposal': proposal, 'data-about': `Proposal ${proposal}, which its author calls “${title}”.`, 'aria-label': `Vote on ${proposal}` };
  const [word, severity] = outcome(row);
  return element('article', { class: 'vote' },
    element('div', {}, element('h3', {}, `${proposal}. ${title}`), badge(word, severity)),
    ...changes.map((change) => element('p', { class: 'hint' }, change)),
    shape('svg', { viewBox: '0 0 100 6', preserveAspectRatio: 'none', 'aria-hidden': 'true' }),
    element('div', {}, element('p', {}, element('span'), element('span', { class: 'hint' })), status === 'Active' ? element('button', button, 'Vote…') : null));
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
  cells: ({ name, value, min, max }) => [name, count(value), max > Number.MAX_SAFE_INTEGER ? `from ${count(min)}` : `${count(min)} to ${count(max)}`],
});

function searchParameters() {
  const text = at('parameter-search').value.trim().toLowerCase();
  showParameters(parameters.filter(({ name }) => name.includes(text)), ['No parameter matches this search.'], text);
}

poll(['governance', 'overview'], () => (route.view === 'overview' ? 5000 : 1000), async () => {
  [proposals] = await Promise.all([read('/v1/proposals').then((rows) => rows.reverse()), status()]);
  render();
});
poll(['governance'], () => 10000, async () => {
  const [rows, { validators, quorum, next, epoch }] = await Promise.all([read('/v1/parameters'), read('/v1/validators'), loadMembers()]);
  // Prices and fees rarely matter in a private mesh, so list them last.
  const rank = ({ name }) => Number(isPrivate() && name.includes('uftns'));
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
  render();
});
