// Tasks page, and the recent tasks on the Overview page.

import { read } from './client.js';
import { ago, isWorkPaid, loadMembers, withNames } from './directory.js';
import { poll } from './poll.js';
import { counts, timeLeft } from './progress.js';
import { onRoute, route, setQuery } from './router.js';
import { table } from './table.js';
import { at, count, delay, emissions, plural, price, say, short, span } from './text.js';

const RECENT = 5;
/** @type {[string, string]} */
const NONE = ['No tasks yet. Select “New task…”, or run:', 'mesh30k run builtin:toolbox --text hello -- upper'];

/** @type {Api['TaskPage'] | undefined} */
let page;

/** @param {Api['TaskState']} state */
export const isOpen = (state) => state === 'queued' || state === 'running';
/** @param {Api['TaskStatus']} task */
export const titleOf = ({ name, label }) => name || label || 'Task';

/** To a person, a task has failed if a required part has. @param {Api['TaskStatus']} task */
export function stateOf({ state, exit_code: code }) {
  if (state === 'done' && code) return { text: 'failed', severity: 'fail' };
  return { text: state, severity: { queued: 'wait', running: 'frozen', done: 'none', failed: 'fail', cancelled: 'wait', damaged: 'fail' }[state] };
}

/** @param {Api['TaskStatus']} task */
export const duration = ({ created, ended }) => (ended === null ? '–' : ended - created < 60000 ? delay(1000 * (ended - created)) : span((ended - created) / 1000));

/** Says how far a task has got, and then why it waits or when it will end. @param {Api['TaskStatus']} task */
function progressCell(task) {
  const { parts, progress, state, reason } = task;
  const remaining = typeof progress.remaining_ms === 'number' && timeLeft(progress.remaining_ms);
  const note = state !== 'done' && reason ? withNames(reason) : remaining;
  if (parts > 1) return { text: counts(progress), progress, note };
  return { text: task.exit_code ? `exit code ${task.exit_code}` : note || '–' };
}

/** @param {Api['TaskStatus']} task */
function cells(task) {
  const { id, bill, parts_done: done, created, state } = task;
  const title = { text: titleOf(task), href: `#/tasks/${id}`, note: short(id), tags: [task.model_call ? 'model call' : '', task.token ?? ''] };
  if (state === 'damaged') return [title, stateOf(task), '–', ago(created), '–', '–', '–'];
  return [
    title, stateOf(task), progressCell(task), ago(created), duration(task),
    isOpen(state) && !bill.cost_uftns && isWorkPaid() ? '–' : price(bill.cost_uftns), emissions({ ...bill, parts: task.model_call ? 1 : done - bill.cached_parts }),
  ];
}

const COLUMNS = [['Task'], ['State'], ['Progress', 'status'], ['Submitted', 'extra'], ['Took', 'number extra'], ['Cost', 'number extra money'], ['Est. carbon', 'number extra']];
const showAll = table(at('task-list'), { label: 'Tasks', columns: COLUMNS, key: (task) => task.id, cells });
const showRecent = table(at('recent-list'), { label: 'Recent tasks', columns: COLUMNS.slice(0, 4), key: (task) => task.id, cells: (task) => cells(task).slice(0, 4) });

/** Loads the tasks for the Overview. The running ones come first, so that a burst of short tasks does not hide a long one. */
export async function loadRecent() {
  const [newest, running] = await Promise.all([read('/v1/tasks', '', `?limit=${RECENT}`), read('/v1/tasks', '', `?limit=${RECENT}&state=running`)]);
  const others = newest.tasks.filter((task) => !running.tasks.some(({ id }) => id === task.id));
  showRecent([...running.tasks, ...others].slice(0, RECENT), NONE);
  return newest;
}

function render() {
  if (!page) return;
  const { tasks, older, queued, running } = page;
  const [text, state] = [at('task-search').value.trim().toLowerCase(), at('task-state').value];
  const found = tasks.filter((task) => task.id.startsWith(text) || [task.name, task.label, task.token].some((word) => word?.toLowerCase().includes(text)));
  // A burst of short tasks must not push a running one off the first page.
  found.sort((one, other) => Number(other.state === 'running') - Number(one.state === 'running'));
  const total = tasks.length + older;
  const sum = state ? plural(total, `${state} task`) : `${plural(total, 'task')} submitted through this node, ${count(running)} running, ${count(queued)} queued`;
  say(at('tasks-sum'), older ? `${sum}; the list and the search cover the newest ${count(tasks.length)}` : sum);
  showAll(found, tasks.length || state ? ['No task matches this search.'] : NONE, `${text} ${state}`);
}

const refresh = poll(['tasks'], () => ((page?.tasks.length ?? 0) < 500 ? 2000 : 10000), async (isCurrent) => {
  const state = at('task-state').value;
  const [answer] = await Promise.all([read('/v1/tasks', '', state && `?state=${state}`), page ? null : loadMembers()]);
  if (!isCurrent() || state !== at('task-state').value) return;
  page = answer;
  render();
});

for (const [id, name] of [['task-search', 'q'], ['task-state', 'state']]) {
  onRoute(() => { if (route.view === 'tasks') at(id).value = route.query.get(name) ?? ''; });
  at(id).addEventListener('input', () => {
    setQuery(name, at(id).value);
    if (name === 'state') refresh();
    else render();
  });
}
