// Governance page: proposals with their tallies, delegation, validators and parameters.

import { read } from './client.js';
import { accountName, isMembershipClosed, isWorkPaid, loadMembers, nodeName, nowMs, ownAccounts, state, status } from './directory.js';
import { getValidators } from './explorer/api.js';
import { validatorTable } from './explorer/nodes.js';
import { proposalCard, voting } from './explorer/proposals.js';
import { patch } from './explorer/widgets.js';
import { poll } from './poll.js';
import { route } from './router.js';
import { badge, empty, table } from './table.js';
import { at, count, element, facts, plural, say } from './text.js';

const PAGE = 10;
/** The most proposals that one request may ask for. */
const PAGE_MAX = 200;

const nameOf = (account) => (isMembershipClosed() ? null : ownAccounts().find((key) => key.account === account)?.name) ?? accountName(account);

/** @type {Api['ProposalRow'][] | undefined} The latest proposals and the best supported open ones, newest first. */
export let proposals;
/** @type {Api['ParameterRow'][]} */
let parameters = [];
/** @type {Set<number>} The open proposals on which one of the user's accounts can vote, and has not. */
let needed = new Set();
let limit = PAGE;

voting.button = ({ proposal, title, status }) => status === 'Active' && element('button', {
  'data-order': 'vote', 'data-proposal': proposal, 'data-about': `Proposal ${proposal}, which its author calls “${title}”.`, 'aria-label': `Vote on ${proposal}`,
}, 'Vote…');

/** @param {Api['ProposalRow'][]} shown */
function render(shown) {
  const cards = shown.map((row) => proposalCard(row, nowMs(), { flag: needed.has(row.proposal) && badge('needs your vote', 'warn'), ownVote: ownVotes(row) }));
  patch(at('votes'), cards.length ? cards : [empty('No proposals yet. Use the buttons above, or run:', 'mesh30k gov propose parameters TITLE NAME=VALUE')]);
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
  const [rows, { validators, quorum, next, epoch }, entries] = await Promise.all([read('/v1/parameters'), read('/v1/validators'), getValidators(), loadMembers()]);
  // Prices and fees rarely matter in a private mesh, so list them last.
  const rank = ({ name }) => Number(!isWorkPaid() && name.includes('uftns'));
  parameters = rows.sort((one, other) => rank(one) - rank(other));
  searchParameters();
  patch(at('validator-list'), [validatorTable(entries)]);
  facts(at('validator-facts'), [
    ['Next', next?.map(nodeName).join(', ')],
    ['Quorum', `${quorum} of ${validators.length}`], ['Epoch', count(epoch)],
  ]);
});
at('parameter-search').addEventListener('input', searchParameters);
at('votes-more').addEventListener('click', () => {
  limit += PAGE;
  reload();
});
