// Nodes page and node view: the members of a private mesh, or the registered nodes of a public network.

import { read } from './client.js';
import { isMembershipClosed, loadMembers, members, state, status } from './directory.js';
import { poll } from './poll.js';
import { onRoute, route, setHeading } from './router.js';
import { badge, table } from './table.js';
import { TOTAL_METHOD, at, count, country, date, draw, emissions, energy, facts, plural, say } from './text.js';

/** The number of rows in a full page of `/v1/mesh/nodes`. */
const PAGE = 16;
/** `/v1/mesh/nodes` contacts every node that it lists, so it is polled less often. */
const intervalMs = () => (isMembershipClosed() ? 2000 : 5000);

const recordLink = (node) => ['On the ledger', { text: 'profile and record', href: `#node/${node}` }];
const reach = (row) => (row.is_reachable ? 'direct' : 'behind NAT');

/** @param {Api['MemberRow']} row */
const memberState = (row) => (row.is_leaving ? { text: 'leaving', severity: 'warn' } : row.is_online ? { text: 'online', severity: 'none' } : { text: 'offline', severity: row.must_stay ? 'fail' : 'wait' });
/** It is normal for a volunteer to be offline. @param {Api['NodeRow']} row */
const nodeState = (row) => (row.version ? { text: 'online', severity: 'none' } : { text: 'offline', severity: validators.includes(row.node) ? 'warn' : 'wait' });
/** @param {Api['MemberRow']} row */
const roles = (row) => [row.is_operator && 'operator', row.is_validator && 'validator'].filter(Boolean).join(', ') || 'member';

const showMembers = table(at('member-list'), {
  label: 'Members',
  columns: [['Member'], ['State'], ['Roles', 'extra'], ['Reachability', 'extra'], ['Agents', 'number extra'], ['Work done', 'number'], ['Work requested', 'number extra']],
  key: (/** @type {Api['MemberRow']} */ row) => row.node,
  cells: (row) => [
    { text: row.name, href: `#/nodes/${row.node}`, tags: [row.is_self && 'this node'], note: row.must_stay && 'must stay online' }, memberState(row), roles(row), reach(row), count(row.agents),
    ...[row.usage.hosted, row.usage.requested].map((totals) => ({ text: plural(totals.parts, 'part'), note: emissions(totals) })),
  ],
});

/** @type {number[]} */
let validators = [];
const showNodes = table(at('node-list'), {
  label: 'Nodes',
  columns: [['Node'], ['State'], ['Region', 'extra'], ['Reachability', 'extra'], ['Version', 'extra'], ['Sector', 'number extra'], ['Agents', 'number']],
  key: (/** @type {Api['NodeRow']} */ row) => row.node,
  cells: (row) => [
    { text: `node ${row.node}`, href: `#/nodes/${row.node}`, tags: [row.node === state?.status.node && 'this node', validators.includes(row.node) && 'validator'] },
    nodeState(row), country(row.region), reach(row), row.version ?? '–', String(row.sector ?? '–'), count(row.agents),
  ],
});

async function loadNodes(from) {
  const [rows, answer] = await Promise.all([read('/v1/mesh/nodes', '', `?from=${from}`), read('/v1/validators')]);
  validators = answer.validators.map(({ node }) => node);
  return rows;
}

poll(['nodes'], intervalMs, async (isCurrent) => {
  await loadMembers();
  [at('member-part').hidden, at('node-part').hidden] = [!isMembershipClosed(), isMembershipClosed()];
  if (isMembershipClosed()) {
    say(at('nodes-sum'), `${count(members.filter((row) => row.is_online).length)} of ${plural(members.length, 'member')} online`);
    return showMembers(members, ['No members are known yet.']);
  }
  const from = Number(route.query.get('from')) || 0;
  const rows = await loadNodes(from);
  if (!isCurrent()) return;
  say(at('nodes-sum'), `This node is connected to ${plural((await status()).peers, 'other node')}.`);
  showNodes(rows, ['There are no more nodes.'], String(from));
  [at('nodes-first').hidden, at('nodes-next').hidden] = [!from, rows.length < PAGE];
  at('nodes-next').href = `#/nodes?from=${(rows.at(-1)?.node ?? 0) + 1}`;
});

poll(['node'], intervalMs, async (isCurrent) => {
  await loadMembers();
  const member = members.find(({ node }) => String(node) === route.id);
  const row = isMembershipClosed() || !/^\d{1,9}$/.test(route.id) ? undefined : (await loadNodes(route.id)).find(({ node }) => String(node) === route.id);
  if (!isCurrent()) return;
  if (member) {
    const { hosted, requested } = member.usage;
    showOne(member.name, memberState(member), [
      ['Node', member.node], ['Roles', roles(member)], ['Must stay online', member.must_stay ? 'yes, or the mesh stops' : 'no'], ['Reachability', reach(member)],
      ['Region', country(member.region)], ['Joined', date(member.joined)],
      ['Work done', plural(hosted.parts, 'part')], ['Estimated energy', energy(hosted.energy_mj)], ['Estimated carbon', emissions(hosted)],
      ['Work requested', plural(requested.parts, 'part')], ['Estimated carbon of requested work', emissions(requested)],
      ['Estimates', hosted.energy_mj || requested.energy_mj ? TOTAL_METHOD : null], ['Account', { text: member.account, href: `#account/${member.account}` }], recordLink(member.node),
    ]);
  } else if (row) {
    showOne(`Node ${row.node}`, nodeState(row), [
      ['Role', validators.includes(row.node) ? 'validator' : 'observer'], ['Reachability', reach(row)], ['Region', country(row.region)], ['Sector', row.sector],
      ['Version', row.version], ['Account', { text: row.account, href: `#account/${row.account}` }], ['Peer ID', row.peer_id], recordLink(row.node),
    ]);
  } else throw new Error(`there is no node ${route.id}`);
});

function showOne(name, { text, severity }, rows) {
  setHeading(name);
  draw(at('node-badge'), text, () => badge(text, severity));
  facts(at('peer-facts'), rows);
  at('node-body').hidden = false;
}

onRoute(() => {
  if (route.view !== 'node') return;
  setHeading(`Node ${route.id}`);
  draw(at('node-badge'), null, () => []);
  at('node-body').hidden = true;
});
