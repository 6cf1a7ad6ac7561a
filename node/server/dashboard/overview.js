// Overview page. It leads with what this network is used for: tasks and models, or the events of emulated agents.

import { isLoggedIn } from './client.js';
import { isMembershipClosed, loadMembers, members, state } from './directory.js';
import { last } from './event.js';
import { outcome } from './explorer/proposals.js';
import { carbonTile } from './ledger.js';
import { current, totals } from './mesh.js';
import { loadModelCounts } from './models.js';
import { poll } from './poll.js';
import { onRoute, route } from './router.js';
import { loadRecent } from './tasks.js';
import { at, count, percent, say, span } from './text.js';
import { proposals } from './votes.js';

/** An older event says nothing about what the network is used for now. */
const EVENT_AGE_MAX_US = 24 * 3600e6;
/** A smaller private mesh is shown how to grow. */
const MEMBERS_MIN = 3;

function tile(id, value, note) {
  say(at(id).querySelector('b'), value);
  say(at(id).querySelector('small'), note);
}

export function show() {
  if (!state || route.view !== 'overview') return;
  const { status } = state;
  say(at('overview-sum'), isMembershipClosed() ? 'Private mesh: only invited members take part.'
    : `${status.replay ? 'Local test network with emulated agents' : 'Public network'}: tasks on other nodes are paid in FTNS.`);
  at('start').hidden = !isMembershipClosed() || !members.length || members.length >= MEMBERS_MIN;
  showNodes(status);
  showAgents(status);
  showEvent(status, state.now_us);
  showVotes(state);
}

/** @param {Api['Status']} status */
function showNodes({ must_stay: mustStay, peers, offline }) {
  if (!isMembershipClosed()) {
    return tile('nodes-tile', count(peers + 1), offline.length ? `connected, ${count(offline.length)} offline` : 'connected, including this one');
  }
  const online = members.length ? `${members.filter((member) => member.is_online).length} of ${members.length}` : '–';
  tile('nodes-tile', online, mustStay.length ? `${mustStay.join(' and ')} must stay online` : 'online');
}

/** Elsewhere, the count would be mostly of the nodes' built-in workers. @param {Api['Status']} status */
function showAgents({ replay }) {
  const { mesh } = current();
  const sums = totals();
  at('agents-tile').hidden = !replay;
  if (!mesh || !sums) return tile('agents-tile', '–', 'waiting for data');
  tile('agents-tile', count(sums.works + sums.slow), `of ${count(mesh.agents)} are up`);
}

/** @param {Api['Status']} status */
function showEvent({ replay }, nowUs) {
  const event = last();
  at('events-tile').hidden = !replay && !(event && nowUs - event.at_us < EVENT_AGE_MAX_US);
  if (event?.state !== 'complete') return tile('events-tile', '–', isLoggedIn() ? event?.state ?? 'none yet' : 'log in to see events');
  const caveats = [event.failed && `, ${count(event.failed)} failed`, event.emulated && `, ${count(event.emulated)} emulated`].filter(Boolean).join('');
  tile('events-tile', percent(event.on_time, event.selected), `within 10 ms, ${span((nowUs - event.at_us) / 1e6)} ago${caveats}`);
}

/** @param {Api['LiveState']} news */
function showVotes({ proposals: unsettled, more_proposals: more }) {
  const open = unsettled.filter((row) => row.status === 'Active').length;
  const newest = proposals?.[0];
  const note = open ? 'open for voting' : newest ? `open; the latest: ${outcome(newest)[0]}` : 'open';
  tile('votes-tile', `${count(open)}${more ? '+' : ''}`, note);
}

/** Fills a tile from a request. A failure shows in that tile, and not for the whole page. */
function pollTile(id, intervalMs, load) {
  poll(['overview'], intervalMs, async () => {
    const { value, note } = await load().catch((error) => ({ value: '–', note: error.message }));
    tile(id, value, note);
  });
}

let taskCount = 0;
pollTile('tasks-tile', () => (taskCount < 1000 ? 2000 : 10000), async () => {
  at('recent').hidden = !isLoggedIn();
  if (!isLoggedIn()) return { value: '–', note: 'log in to see tasks' };
  const { running, queued, tasks, older } = await loadRecent();
  taskCount = tasks.length + older;
  return { value: count(running), note: `running, ${count(queued)} queued, ${count(taskCount)} in all` };
});
pollTile('models-tile', () => 15000, async () => {
  if (!isLoggedIn()) return { value: '–', note: 'log in to see models' };
  const { models, loaded } = await loadModelCounts();
  if (!models && state?.status.freezes.length) return { value: '–', note: 'unknown during a freeze' };
  return { value: count(models), note: models ? `served, ${count(loaded)} loaded` : 'none served yet' };
});
pollTile('carbon-tile', () => 10000, carbonTile);

onRoute(show);
poll(['overview'], () => 5000, () => loadMembers().then(show));
