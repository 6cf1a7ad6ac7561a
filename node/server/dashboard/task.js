// Task view: state, result, parts, timeline and cost of one task.

import { preview, unpack } from './archive.js';
import { post, read, request } from './client.js';
import { agentName, isMembershipClosed, loadMembers, nodeName, withNames } from './directory.js';
import { poll } from './poll.js';
import { onRoute, route, setHeading } from './router.js';
import { badge, table } from './table.js';
import { cost, duration, isOpen, stateOf, titleOf } from './tasks.js';
import { at, block, bytes, clock, count, date, delay, draw, element, energy, facts, mass, notice, percent, plural, say, sentence, short, tokens } from './text.js';

/** Larger outputs are fetched only on request. */
export const AUTOMATIC_BYTES = 8 << 20;
const PREVIEW_BYTES = 64 << 10;
const FILES_SHOWN = 100;
const TIMELINE_SHOWN = 200;
const SEVERITY = { done: 'none', failed: 'fail', refuted: 'fail', retried: 'warn' };
// A test in node/server/src/dashboard.rs keeps these texts equal to the ledger's.
export const ESTIMATE_METHOD = 'estimated from fuel and tokens, uncertain by a factor of about 3 for fuel and 10 for tokens; this omits compiling and starting a program, which can be most of a short job';
const METHODS = {
  counters: 'measured by energy counters, uncertain by a factor of about 1.5',
  tdp: 'modelled from CPU time and TDP, uncertain by a factor of about 2',
  unknown_processor: 'modelled for an unknown processor, uncertain by a factor of about 3',
  class_default: 'guessed from run time, uncertain by a factor of about 10',
  per_token: 'estimated from tokens and model size, uncertain by a factor of about 10',
};
/** @type {Record<Api['IntensitySource'], string>} */
const SOURCES = { oracles: 'live, from oracles', host: 'live, from the host', annual_average: 'annual average', fallback: 'fallback: mean of all countries' };

/** @type {Api['TaskStatus'] | undefined} */
let task;
/** @type {Api['PartRow'][]} */
let parts = [];
let opened = '';

/** @param {Api['Exit']} exit */
function outcome(exit) {
  if (exit === 'stopped') return { text: 'stopped', severity: 'warn', note: 'its output is incomplete' };
  if (typeof exit === 'string') return { text: exit.replaceAll('_', ' '), severity: 'fail' };
  if ('signal' in exit) return { text: `killed by signal ${exit.signal}`, severity: 'fail' };
  if ('out_of_memory' in exit) return { text: 'out of memory', severity: 'fail', note: `limit: ${bytes(exit.out_of_memory.limit_bytes)}` };
  if ('process_limit' in exit) return { text: 'too many processes', severity: 'fail', note: `limit: ${count(exit.process_limit.limit)}` };
  if ('invalid_output' in exit) return { text: 'invalid output', severity: 'fail', note: exit.invalid_output };
  return 'code' in exit ? { text: exit.code ? `exit code ${exit.code}` : 'done', severity: exit.code ? 'warn' : 'none' } : { text: 'crashed', severity: 'fail', note: exit.trap };
}

const showParts = table(at('part-list'), {
  label: 'Parts',
  size: 10,
  columns: [['Part'], ['State'], ['Ran on'], ['Time', 'number extra'], ['Cost', 'number extra money']],
  key: (/** @type {Api['PartRow']} */ row) => row.part,
  cells({ part, name, result, failure }) {
    const title = { text: `Part ${part}`, href: `#/tasks/${route.id}?part=${part}`, note: name };
    if (failure) return [title, { text: 'failed', severity: 'fail', note: withNames(failure.detail) }, '–', '–', '–'];
    if (!result) return [title, { text: task && isOpen(task.state) ? 'waiting' : 'no result', severity: 'wait' }, '–', '–', '–'];
    const { run, exit } = result;
    if (!run) return [title, outcome(exit), 'from the cache', '–', 'free'];
    const host = { text: nodeName(run.host), href: `#/nodes/${run.host}`, note: run.agent !== null && agentName(run.agent), tags: [run.is_verified && 'result verified'] };
    const time = { text: delay(run.wall_us), note: run.cpu_us > 0 && `CPU ${delay(run.cpu_us)}, peak ${bytes(run.peak_memory_bytes)}` };
    return [title, outcome(exit), host, time, cost(run.cost_uftns)];
  },
});

onRoute(() => {
  if (route.view !== 'task') return;
  if (route.id === opened) {
    showResult();
    return at('result').scrollIntoView({ block: 'nearest' });
  }
  [task, parts, opened] = [undefined, [], route.id];
  at('task-body').hidden = at('task-cancel').hidden = at('task-retry').hidden = true;
  for (const id of ['task-badge', 'result-body']) draw(at(id), null, () => []);
  setHeading(`Task ${short(route.id)}`);
});

const refresh = poll(['task'], () => (task?.is_settled ? 5000 : 700), async (isCurrent) => {
  const status = await read('/v1/tasks/{id}', route.id);
  if (status.version === task?.version && isCurrent()) return setHeading(titleOf(status));
  const [rows, timeline] = await Promise.all([read('/v1/tasks/{id}/parts', status.id), read('/v1/tasks/{id}/timeline', status.id), task ? null : loadMembers()]);
  if (!isCurrent()) return;
  [task, parts] = [status, rows];
  show(status);
  showParts(parts, ['This task has no parts.'], status.id);
  showTimeline(timeline);
  showResult();
});

/** @param {Api['TaskStatus']} task */
function show(task) {
  const [{ bill, state, model_call: call }, { text, severity }] = [task, stateOf(task)];
  setHeading(titleOf(task));
  draw(at('task-badge'), text, () => badge(text, severity));
  at('task-body').hidden = false;
  at('task-cancel').hidden = !!call || !isOpen(state);
  at('task-retry').hidden = !!call || (state !== 'failed' && state !== 'cancelled' && !(state === 'done' && task.parts_failed));
  at('task-reason').dataset.severity = task.failure ? 'fail' : 'wait';
  say(at('task-reason'), sentence(task.reason ?? ''));
  facts(at('task-facts'), [
    ['ID', short(task.id)],
    ['Program', task.name && task.label],
    ['User', task.token],
    ['Each part asks for', task.resources && requested(task.resources)],
    ['Submitted', date(task.created)],
    ['Duration', task.ended && duration(task)],
    ['Parts done', task.parts ? `${count(task.parts_done)} of ${count(task.parts)}` : null],
    ['Parts failed', task.parts_failed ? count(task.parts_failed) : null],
    ['Parts listed', parts.length < task.parts ? `the first ${count(parts.length)}` : null],
    ['Warnings', task.warnings.map(withNames).join('; ')],
    ['Ran on', call && call.host !== null ? nodeName(call.host) : null],
    ['Tokens', call && `${count(call.usage.prompt_tokens)} prompt, ${count(call.usage.completion_tokens)} generated`],
    ['From the cache', bill.cached_parts ? plural(bill.cached_parts, 'part') : null],
    ['Cost', state === 'damaged' ? 'unknown' : isOpen(state) && !bill.cost_uftns ? 'nothing so far' : cost(bill.cost_uftns)],
    ['Transaction fees', bill.fees_uftns ? tokens(bill.fees_uftns) : null],
    ['Locked in escrow', bill.locked_uftns ? tokens(bill.locked_uftns) : null],
    ['Royalties', bill.royalty_uftns ? tokens(bill.royalty_uftns) : null],
    ['Premium waived', bill.waived_premium_uftns ? tokens(bill.waived_premium_uftns) : null],
    ...footprint(bill, Boolean(task.resources)),
    ['False receipts from', task.liars.map(nodeName).join(', ')],
  ]);
}

/** @param {Api['ResourceRequest']} resources */
const requested = ({ cpus, memory_bytes: memory, gpus }) => [plural(cpus, 'core'), memory && bytes(memory), gpus && plural(gpus, 'GPU')].filter(Boolean).join(', ');

/** @param {Api['Bill']} bill @param {boolean} isNative */
function footprint(bill, isNative) {
  if (!bill.intensity_source) return [];
  const reported = ['Energy reported by hosts', bill.energy_method && `${energy(bill.reported_energy_mj)}, ${METHODS[bill.energy_method]}; moves no money`];
  if (!bill.energy_mj) return [['Carbon', 'unmetered: no fuel, tokens or CPU time'], reported];
  return [
    ['Estimated energy', `${energy(bill.energy_mj)}, ${isNative && bill.energy_method ? METHODS[bill.energy_method] : ESTIMATE_METHOD}`],
    ['Estimated carbon', mass(bill.carbon_ug).join(' ')],
    ['Of that, to verify, retry or hedge', bill.extra_runs ? `${mass(bill.extra_carbon_ug).join(' ')} in ${plural(bill.extra_runs, 'run')}` : null],
    ['Estimated avoided', `${mass(bill.baseline_ug - bill.carbon_ug).join(' ')}, against the payer’s annual grid average`],
    ['Attested renewable', percent(bill.renewable_mj, bill.energy_mj)],
    ['Grid intensity', SOURCES[bill.intensity_source]],
    ['Credits earned', bill.credits_ug ? mass(bill.credits_ug).join(' ') : null],
    reported,
  ];
}

/** Rewords a timeline entry for a private mesh, where members have names and tasks are free by default. */
function reword(/** @type {Api['TimelineEntry']} */ entry) {
  if (!isMembershipClosed()) return entry;
  const detail = entry.detail.replace(/\b[0-9a-f]{64}\b/g, short);
  return { ...entry, stage: entry.stage === 'paid' && Number(task?.bill.cost_uftns) === 0 ? 'recorded' : entry.stage, detail: withNames(detail) };
}

/** @param {Api['TimelineEntry'][]} timeline */
function showTimeline(timeline) {
  const shown = timeline.slice(0, TIMELINE_SHOWN).map(reword);
  const list = at('timeline');
  draw(list, task?.id, () => []);
  shown.forEach(({ at: time, part, stage, detail }, place) => {
    const item = list.children[place] ?? list.appendChild(element('li'));
    item.dataset.severity = SEVERITY[stage] ?? 'wait';
    draw(item, [time, part, stage, detail], () => [element('small', {}, clock(time * 1000)),
      element('p', {}, element('b', {}, stage, part !== null && parts.length > 1 && `, part ${part}`), element('small', {}, detail))]);
  });
  say(at('timeline-more'), timeline.length > shown.length ? `${plural(timeline.length - shown.length, 'more entry', 'more entries')} not shown.` : '');
}

function showResult() {
  if (!task) return;
  const { id, state } = task;
  const { part, result } = parts[Number(route.query.get('part'))] ?? parts[0] ?? {};
  say(at('result-sum'), parts.length > 1 ? `part ${part}` : '');
  draw(at('result-body'), [id, part, result?.output.hash ?? state], () => {
    if (task?.model_call) return element('p', { class: 'hint' }, 'The history stores no prompts or answers.');
    if (!result) return element('p', { class: 'hint' }, isOpen(state) ? 'The result appears here when it is ready.' : 'There is no result.');
    const box = element('div', { class: 'outputs' });
    const button = element('button', { type: 'button' }, `Load the output (${bytes(result.output.size)})`);
    async function load() {
      box.replaceChildren(element('p', { class: 'hint' }, 'Loading…'));
      try {
        const dir = task?.outputs === 'changes' || task?.outputs === 'project' ? '.' : 'out';
        const entries = await unpack(await (await request(`/v1/tasks/${id}/parts/${part}/output?wait_ms=10000`)).blob(), dir);
        const shown = entries.filter(({ name, content }) => name !== 'stderr' || content.size).slice(0, FILES_SHOWN);
        const more = entries.length > FILES_SHOWN + 1 ? [element('p', { class: 'hint' }, 'Run “mesh30k task result” to get the other files.')] : [];
        box.replaceChildren(...(await Promise.all(shown.map(output))), ...more);
      } catch (error) {
        box.replaceChildren(element('p', { class: 'hint' }, `Cannot load the output: ${error.message}.`), button);
      }
    }
    button.addEventListener('click', load);
    if (result.output.size > AUTOMATIC_BYTES) box.append(button);
    else load();
    if (result.exit !== 'stopped') return box;
    return element('div', {}, element('p', { class: 'hint' }, 'This part was stopped before it had finished, so its output is incomplete.'), box);
  });
}

/** Renders an output with a preview and a download button. @param {{ name: string, content: Blob }} entry */
export async function output({ name, content }) {
  const isFile = name.includes('/');
  const text = isFile || !content.size ? null : await preview(content, PREVIEW_BYTES);
  const note = !content.size ? 'empty' : `${bytes(content.size)}${isFile ? '' : text === null ? ', binary' : content.size > PREVIEW_BYTES ? `, first ${bytes(PREVIEW_BYTES)} shown` : ''}`;
  const button = element('button', { type: 'button', 'aria-label': `Download ${name}` }, 'Download');
  button.addEventListener('click', () => {
    const href = URL.createObjectURL(content);
    element('a', { href, download: name.split('/').at(-1) }).click();
    setTimeout(() => URL.revokeObjectURL(href), 60000);
  });
  return element('div', {}, element('div', { class: 'file' }, element('h3', {}, name), element('small', {}, note), content.size > 0 && button), text && block(text));
}

/** @param {'/v1/tasks/{id}/cancel' | '/v1/tasks/{id}/retry'} path */
function act(button, path) {
  button.addEventListener('click', async () => {
    button.disabled = true;
    await post(path, path.endsWith('retry') ? { failed: task?.state === 'done' } : {}, route.id).catch((error) => notice(sentence(error.message), 'fail'));
    button.disabled = false;
    refresh();
  });
}
act(at('task-cancel'), '/v1/tasks/{id}/cancel');
act(at('task-retry'), '/v1/tasks/{id}/retry');
