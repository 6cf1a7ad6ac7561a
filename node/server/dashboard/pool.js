// Pool panel: each member's used and free resources, and the jobs by person. A public node shows only itself.

import { read } from './client.js';
import { poll } from './poll.js';
import { table } from './table.js';
import { at, bytes, count, plural, say } from './text.js';

/** @param {Api['MachineRow']} row */
function state({ usage, error }) {
  if (!usage) return { text: error ?? 'no answer', severity: 'wait' };
  const [first, ...others] = usage.conditions.map((condition) => condition.replaceAll('_', ' '));
  return first ? { text: first, severity: 'wait', note: others.join(', ') } : { text: 'ready', severity: 'none' };
}

function resource(usage, name, format) {
  return usage?.total[name] ? { text: `${format(usage.used[name])} used`, note: `${format(usage.free[name])} free` } : '–';
}

const showMachines = table(at('pool-machines'), {
  label: 'Machines',
  columns: [['Machine'], ['State'], ['Cores', 'number'], ['Memory', 'number extra'], ['GPUs', 'number extra']],
  key: (/** @type {Api['MachineRow']} */ row) => row.node,
  cells: (row) => [row.name, state(row), resource(row.usage, 'cpus', count), resource(row.usage, 'memory_bytes', bytes), resource(row.usage, 'gpus', count)],
  size: 10,
});

const showPeople = table(at('pool-people'), {
  label: 'Jobs by person',
  columns: [['Person'], ['Running', 'number'], ['Queued', 'number'], ['Cores', 'number extra'], ['Memory', 'number extra'], ['GPUs', 'number extra']],
  key: (/** @type {Api['PersonRow']} */ row) => row.name,
  cells: ({ name, jobs, used }) => [
    name, { text: count(jobs.running), note: jobs.paused > 0 && `${count(jobs.paused)} paused` }, count(jobs.queued),
    count(used.cpus), bytes(used.memory_bytes), count(used.gpus),
  ],
  size: 10,
});

poll(['overview'], () => 3000, async () => {
  // A failure hides the tables, because their cores may no longer be free.
  const pool = await read('/v1/pool').catch((error) => {
    say(at('pool-sum'), `currently unknown: ${error.message}`);
    return null;
  });
  at('pool-machines').hidden = !pool;
  at('pool-people').hidden = !pool || !pool.people.length;
  if (!pool) return;
  const { total, used, free, jobs } = pool;
  say(at('pool-sum'), `${count(used.cpus)} of ${plural(total.cpus, 'core')} used, ${count(free.cpus)} free; ${plural(jobs.running, 'job')} running, ${count(jobs.queued)} queued`);
  showMachines(pool.machines, ['No machines.']);
  showPeople(pool.people, ['No jobs.']);
});
