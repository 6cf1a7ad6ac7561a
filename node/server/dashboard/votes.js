// Proposals panel: the tally and remaining time of each open proposal.

import { at, draw, element, percent, say, shape, span } from './text.js';

/** @param {Api['LiveState']} news */
export function show({ proposals, now_us: now }) {
  // Update the tally and time in place, so that the vote button is not replaced.
  draw(at('votes'), proposals.map((row) => [row.proposal, row.status, row.changes]),
    () => (proposals.length ? proposals.map(article) : element('p', { class: 'hint' }, 'No open proposals.')));
  proposals.forEach((row, place) => {
    const [bar, shares, left] = at('votes').children[place].querySelectorAll('svg, span');
    const parts = Object.entries({ yes: row.yes, no: row.no, veto: row.veto, abstain: row.abstain }).filter(([, weight]) => weight);
    draw(bar, parts, () => stack(parts, row.total));
    const cast = parts.map(([name, weight]) => `${percent(weight, row.total)} ${name}`).join(', ');
    say(shares, cast ? `${cast} (of total voting power)` : 'No votes yet');
    say(left, row.status === 'Active' ? `Ends in ${span(row.voting_ends / 1e3 - now / 1e6)}` : 'Passed; waiting to take effect');
  });
}

/** @param {Api['ProposalRow']} row */
function article({ proposal, title, changes, status }) {
  const name = `${proposal}. ${title}`;
  const button = { 'data-order': 'vote', 'data-proposal': proposal, 'data-about': `Proposal ${proposal}, which its author calls “${title}”.`, 'aria-label': `Vote on ${proposal}` };
  return element('article', { class: 'vote' },
    element('h3', {}, name),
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
