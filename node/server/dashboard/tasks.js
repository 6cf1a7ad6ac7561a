// Tasks page, and the recent tasks on the Overview page.

import { isLoggedIn, read } from './client.js';
import { ago, isPrivate } from './directory.js';
import { poll } from './poll.js';
import { onRoute, route, setQuery } from './router.js';
import { table } from './table.js';
import { at, count, delay, emissions, plural, say, short, span, tokens } from './text.js';

const RECENT = 5;
/** @type {[string, string]} */
const NONE = ['No tasks yet. Select “New task…”, or run:', 'mesh30k run AGENT --text hello'];

/** @type {Api['TaskStatus'][] | undefined} */
let tasks;

/** @param {Api['TaskStatus']} task */
export function stateOf({ state, exit_code: code }) {
  if (state === 'done' && code) return { text: `exit code ${code}`, severity: 'warn' };
  return { text: state, severity: { running: 'frozen', done: 'none', failed: 'fail', cancelled: 'wait', damaged: 'fail' }[state] };
}

/** @param {Api['TaskStatus']} task */
export const duration = ({ created, ended }) => (ended === null ? '–' : ended - created < 60000 ? delay(1000 * (ended - created)) : span((ended - created) / 1000));
export const cost = (uftns) => (uftns ? tokens(uftns) : 'free');

/** @param {Api['TaskStatus']} task */
function cells(task) {
  const { id, label, bill, parts, parts_done: done, created, state } = task;
  const spent = bill.cost_uftns + bill.fees_uftns;
  const title = { text: label || 'Task', href: `#/tasks/${id}`, note: short(id), tags: [!!task.model_call && 'model call'] };
  if (state === 'damaged') return [title, stateOf(task), ago(created), '–', '–', '–', '–'];
  return [
    title, stateOf(task), ago(created), duration(task),
    parts ? `${count(done)} of ${count(parts)}` : '–', state === 'running' && !spent && !isPrivate() ? '–' : cost(spent), emissions({ ...bill, parts: task.model_call ? 1 : done - bill.cached_parts }),
  ];
}

const COLUMNS = [['Task'], ['State'], ['Submitted'], ['Duration', 'number extra'], ['Parts', 'number extra'], ['Cost', 'number extra money'], ['Est. carbon', 'number extra']];
const showAll = table(at('task-list'), { label: 'Tasks', columns: COLUMNS, key: (task) => task.id, cells });
const showRecent = table(at('recent-list'), { label: 'Recent tasks', columns: COLUMNS.slice(0, 3), key: (task) => task.id, cells: (task) => cells(task).slice(0, 3) });

function render() {
  if (!tasks) return;
  if (route.view === 'overview') return showRecent(tasks.slice(0, RECENT), NONE);
  const [text, state] = [at('task-search').value.trim().toLowerCase(), at('task-state').value];
  const found = tasks.filter((task) => (!state || task.state === state) && (task.id.startsWith(text) || task.label.toLowerCase().includes(text)));
  say(at('tasks-sum'), `${plural(tasks.length, 'task')} submitted through this node, ${count(tasks.filter((task) => task.state === 'running').length)} running`);
  showAll(found, tasks.length ? ['No task matches this search.'] : NONE, `${text} ${state}`);
}

poll(['tasks', 'overview'], () => (route.view === 'tasks' && (tasks?.length ?? 0) < 500 ? 2000 : 10000), async () => {
  at('recent').hidden = !isLoggedIn();
  if (!isLoggedIn()) return;
  tasks = await read('/v1/tasks');
  render();
});

for (const [id, name] of [['task-search', 'q'], ['task-state', 'state']]) {
  onRoute(() => { if (route.view === 'tasks') at(id).value = route.query.get(name) ?? ''; });
  at(id).addEventListener('input', () => {
    setQuery(name, at(id).value);
    render();
  });
}
