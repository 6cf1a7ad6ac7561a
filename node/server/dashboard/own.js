// Node panel: this node's agents, paid work, earnings and emissions.

import { isWorkPaid } from './directory.js';
import { statesOn } from './mesh.js';
import { TOTAL_METHOD, amount, at, bytes, count, draw, element, energy, facts, mass, minute, plural, say, sentence, shape, tiles, tokens } from './text.js';

const [HOURS, HOUR_MS] = [24, 3_600_000];
/** @type {Record<Api['Reachability'], string>} */
const REACHED = { unknown: '', direct: 'direct', relayed: 'through a relay', outbound: 'outbound only' };
/** @type {Record<Api['AddressScope'], string>} */
const SCOPES = { internet: 'Internet', vpn: 'VPN', lan: 'LAN', machine: 'Local' };

/** @param {Api['LiveState']} news */
export function show({ status, earnings }) {
  const [states, total] = [statesOn(status.node), earnings?.total];
  tiles(at('node-tiles'), [
    ['Agents up', states && states.silent < status.hosted_agents ? count(states.works + states.slow) : '–', `of ${count(status.hosted_agents)}`],
    ['Paid work', total ? count(total.parts) : '–', total?.parts === 1 ? 'task' : 'tasks'],
    ['Earned', total ? amount(total.income_uftns) : '–', 'FTNS'],
    ['Estimated carbon', ...(!total ? ['–', ''] : total.parts && !total.energy_mj ? ['–', 'unmetered'] : mass(total.carbon_ug))],
  ]);
  say(at('node-sum'), status.role);
  // A private mesh has no payments. The list of members shows its work and carbon.
  at('node-tiles').hidden = at('node-day').hidden = !isWorkPaid();
  if (earnings) day(earnings, status.final_time);
  facts(at('node-facts'), [
    ['Estimated task energy', total?.energy_mj ? `${energy(total.energy_mj)}, ${TOTAL_METHOD}` : null],
    ['Connected to', !status.peers && status.leader === status.node ? null : plural(status.peers, 'node')],
    ['Reachability', REACHED[status.reachability ?? 'unknown']],
    ['Peak memory', status.peak_rss_kib === null ? 'unknown' : bytes(status.peak_rss_kib * 1024)],
    ['Version', status.version],
  ]);
  facts(at('node-addresses'), Object.entries(SCOPES).map(([scope, name]) => [name, status.addresses.find((row) => row.scope === scope)?.address]));
  say(at('foot'), [`mesh30k ${status.version}`, sentence(status.replay)].filter(Boolean).join(' · '));
}

/** @param {Api['Earnings']} earnings */
function day({ hours, since, is_complete: isComplete }, now) {
  const ago = (time) => Math.floor(now / HOUR_MS) - Math.floor(time / HOUR_MS);
  const stretch = ago(since) >= HOURS - 1 ? 'in the last 24 hours' : `since ${minute(since)}`;
  const words = !isComplete ? 'Still scanning blocks.' : hours.length ? `Hourly earnings ${stretch}.` : `No task was paid ${stretch}.`;
  const most = Math.max(1, ...hours.map(({ work }) => work.income_uftns));
  const bar = (back, height, kind, ...title) => shape('rect', { class: kind, x: 10 * (HOURS - 1 - back), y: 30 - height, width: 8, height }, ...title);
  draw(at('node-day'), [hours, words, ago(0)], () => [
    hours.length > 0 && shape('svg', { viewBox: `0 0 ${10 * HOURS - 2} 30`, preserveAspectRatio: 'none', 'aria-hidden': 'true' },
      ...Array.from({ length: HOURS }, (_, back) => bar(back, 2, 'track')),
      ...hours.map(({ hour, work }) => bar(ago(hour), Math.max(2, (30 * work.income_uftns) / most), 'bar-in',
        shape('title', {}, `From ${minute(hour)}: ${tokens(work.income_uftns)} for ${plural(work.parts, 'task')}`)))),
    element('p', { class: 'hint' }, words),
  ]);
}
