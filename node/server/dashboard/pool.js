// Pool panel: what jobs have reserved on each member, what that machine uses, and the jobs by person. A public node shows only itself.

import { read } from './client.js';
import { isMembershipClosed, status } from './directory.js';
import { poll } from './poll.js';
import { table } from './table.js';
import { at, bytes, count, plural, say } from './text.js';

/** @param {Api['MachineRow']} row */
function state({ usage, error }) {
  if (!usage) return { text: error ?? 'no answer', severity: 'wait' };
  const [first, ...others] = usage.conditions.map((condition) => condition.replaceAll('_', ' '));
  return first ? { text: first, severity: 'wait', note: others.join(', ') } : { text: 'ready', severity: 'none' };
}

/** Shows what jobs have reserved of a resource, and below it what is measured and what is left. */
function resource(usage, name, format, used) {
  if (!usage?.total[name]) return '–';
  const note = [used && `${used} used`, `${format(usage.free[name])} free for others`].filter(Boolean).join(', ');
  return { text: `${format(usage.reserved[name])} of ${format(usage.total[name])}`, note };
}

/** @param {Api['MachineRow']} row */
function machineCells(row) {
  const { usage } = row;
  const millicores = usage?.used.millicores;
  return [
    row.name, state(row),
    resource(usage, 'cpus', count, typeof millicores === 'number' && (millicores / 1000).toFixed(1)),
    resource(usage, 'memory_bytes', bytes, usage && bytes(usage.used.memory_bytes)),
    resource(usage, 'gpus', count, null),
  ];
}

const showMachines = table(at('pool-machines'), {
  label: 'Machines',
  columns: [['Machine'], ['State'], ['Cores reserved', 'number'], ['Memory reserved', 'number extra'], ['GPUs reserved', 'number extra gpus']],
  key: (/** @type {Api['MachineRow']} */ row) => row.node,
  cells: machineCells,
  size: 10,
});

const showPeople = table(at('pool-people'), {
  label: 'Jobs by person',
  columns: [['Person'], ['Running', 'number'], ['Queued', 'number'], ['Cores reserved', 'number extra'], ['Memory reserved', 'number extra'], ['GPUs reserved', 'number extra gpus']],
  key: (/** @type {Api['PersonRow']} */ row) => row.name,
  cells: ({ name, jobs, reserved }) => [
    name, { text: count(jobs.running), note: jobs.paused > 0 && `${count(jobs.paused)} paused` }, count(jobs.queued),
    count(reserved.cpus), bytes(reserved.memory_bytes), count(reserved.gpus),
  ],
  size: 10,
});

poll(['overview'], () => 3000, async () => {
  await status();
  // A failure hides the tables, because their cores may no longer be free.
  const pool = await read('/v1/pool').catch((error) => {
    say(at('pool-sum'), `currently unknown: ${error.message}`);
    return null;
  });
  at('pool-machines').hidden = at('pool-hint').hidden = !pool;
  at('pool-people').hidden = !pool || !pool.people.length;
  if (!pool) return;
  const { total, reserved, free, jobs } = pool;
  at('pool').toggleAttribute('data-gpus', total.gpus > 0);
  const paused = jobs.paused ? `, ${count(jobs.paused)} paused` : '';
  say(at('pool-sum'), `${count(reserved.cpus)} of ${plural(total.cpus, 'core')} reserved, ${count(free.cpus)} free; ${plural(jobs.running, 'job')} running${paused}, ${count(jobs.queued)} queued`);
  say(at('pool-title'), isMembershipClosed() ? 'Pool' : 'Jobs on this node');
  at('pool-scope').hidden = isMembershipClosed();
  showMachines(pool.machines, ['No machines.']);
  showPeople(pool.people, ['No jobs.']);
});
