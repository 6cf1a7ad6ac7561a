// Task view: whether a task runs, when it will end, why it waits or has failed, and what it has cost.

import { post, read } from './client.js';
import { exceptQuotes, isMembershipClosed, loadMembers, nodeName, withNames } from './directory.js';
import { clearOutput, showOutput } from './output.js';
import { awaitsRetry, describePart, loadPage, partLink, resetTable, runTime, showMachines, showTable } from './parts.js';
import { poll } from './poll.js';
import { counts, estimate, progressBar } from './progress.js';
import { onRoute, route, setHeading } from './router.js';
import { badge, empty } from './table.js';
import { duration, isOpen, stateOf, titleOf } from './tasks.js';
import {
  at, blockText, bytes, clock, command, count, date, draw, element, energy, facts, mass, notice, percent, plural, price, say, sentence, shellLine, short, span, tokens,
} from './text.js';

const HISTORY_SHOWN = 50;
/** The node visits every part for an overview, so a task gets a new one after this many milliseconds for each part. */
const OVERVIEW_MS_PER_PART = 0.05;
const SEVERITY = { done: 'none', failed: 'fail', refuted: 'fail', retried: 'warn' };
/** A reason may start with a member's name, which must not be capitalised. @type {Record<Api['TaskState'], string>} */
const REASON_STARTS = {
  queued: 'The task is', running: 'The task is', done: 'The payment is', failed: 'The task has failed:', cancelled: 'The task was cancelled:', damaged: 'The task is damaged:',
};
/** Every part that succeeds may go through these stages. In a task of many parts, they would hide the rest. */
const ROUTINE = ['placed', 'fetched', 'ran', 'verified', 'paid', 'cached'];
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
/** @type {Api['PartsOverview'] | undefined} */
let overview;
/** @type {Api['PartUsage'][]} What the running parts have used so far. */
let usages = [];
/** The part whose output is shown unless the URL names one. */
let defaultPart = 0;
/** The version of the task that the overview shows, if that task had ended. */
let finalVersion = 0;
let opened = '';

const hasParts = () => Boolean(task?.parts);
const whileOpen = (ms) => (task?.is_settled ? 5000 : ms);

onRoute(() => {
  if (route.view !== 'task') {
    opened = '';
    return;
  }
  clearOutput();
  if (route.id === opened) return at('result').scrollIntoView({ block: 'nearest' });
  task = undefined;
  overview = undefined;
  usages = [];
  defaultPart = 0;
  finalVersion = 0;
  opened = route.id;
  resetTable(refreshTable);
  for (const id of ['task-body', 'task-cancel', 'task-retry', 'task-command', 'task-failure', 'machines']) at(id).hidden = true;
  for (const id of ['task-badge', 'timeline']) draw(at(id), null, () => []);
  setHeading(`Task ${short(route.id)}`);
});

// Each panel polls for itself, so that neither a large task nor a silent host delays the others.
const refreshStatus = poll(['task'], () => whileOpen(700), async (isCurrent) => {
  const [status] = await Promise.all([read('/v1/tasks/{id}', route.id), task ? null : loadMembers()]);
  if (!isCurrent()) return;
  const isNews = status.state !== task?.state;
  task = status;
  show(status);
  if (isNews) [refreshOverview, refreshTable, refreshOutput].forEach((refresh) => refresh());
});

const refreshOverview = poll(['task'], () => whileOpen(Math.max(1000, OVERVIEW_MS_PER_PART * (task?.parts ?? 0))), async (isCurrent) => {
  const status = task;
  if (!status?.parts || status.version === finalVersion) return;
  const [answer, timeline] = await Promise.all([read('/v1/tasks/{id}/overview', status.id), read('/v1/tasks/{id}/timeline', status.id)]);
  if (!isCurrent()) return;
  const isFirst = !overview;
  overview = answer;
  finalVersion = isOpen(status.state) ? 0 : status.version;
  show(task ?? status);
  showOverview(status, answer);
  showHistory(status, timeline);
  if (!isFirst) return;
  defaultPart = answer.notable[0]?.part ?? 0;
  refreshOutput();
});

const refreshTable = poll(['task'], () => whileOpen(1000), async (isCurrent) => {
  const status = task;
  if (!status?.parts) return;
  const isRunning = status.resources && status.progress.parts.running;
  const [rows, used] = await Promise.all([loadPage(status.id), isRunning ? read('/v1/tasks/{id}/usage', status.id) : []]);
  if (!isCurrent()) return;
  usages = used;
  showTable(status, rows, used);
});

const refreshOutput = poll(['task'], () => whileOpen(1000), async (isCurrent) => {
  const status = task;
  const wanted = route.query.get('part')?.match(/^\d{1,9}$/)?.[0];
  if (!status || (hasParts() && !overview && !wanted)) return;
  const [row] = await read('/v1/tasks/{id}/parts', status.id, `?from=${wanted ?? defaultPart}&limit=1`);
  if (isCurrent()) await showOutput(status, row, isCurrent);
});

/** @param {Api['TaskStatus']} task */
function show(task) {
  const { bill, state, progress, model_call: call } = task;
  const { text, severity } = stateOf(task);
  setHeading(titleOf(task));
  draw(at('task-badge'), text, () => badge(text, severity));
  at('task-body').hidden = false;
  at('task-cancel').hidden = !!call || !isOpen(state);
  at('task-retry').hidden = !isUnfinished(task) || Boolean(task.needs_cli_to_retry);
  const next = nextCommand(task);
  draw(at('task-next'), next, () => next && empty(...next));
  for (const id of ['task-progress', 'parts', 'history']) at(id).hidden = !task.parts;

  draw(at('task-bar'), progress.parts, () => progressBar(progress));
  say(at('task-counts'), `${plural(task.parts, 'part')}: ${counts(progress)}`);
  say(at('task-estimate'), isOpen(state) ? estimate(task) : `took ${duration(task)}`);
  at('task-reason').dataset.severity = task.failure ? 'fail' : 'wait';
  say(at('task-reason'), task.reason ? sentence(`${REASON_STARTS[state]} ${withNames(task.reason)}`) : '');
  const warnings = [...task.warnings.map(withNames), ...task.liars.map((node) => `${nodeName(node)} returned a false result, which was not paid`)];
  draw(at('task-warnings'), warnings, () => warnings.map((warning) => element('p', { class: 'callout', 'data-severity': 'warn' }, sentence(warning))));

  facts(at('task-facts'), [
    ['ID', short(task.id)],
    ['Program', task.name && task.label],
    ['User', task.token],
    ['Submitted', date(task.created)],
    ['Took', task.ended && !task.parts ? duration(task) : null],
    ['Ran on', call && call.host !== null ? nodeName(call.host) : null],
    ['Tokens', call && `${count(call.usage.prompt_tokens)} prompt, ${count(call.usage.completion_tokens)} generated`],
    ['Reserved per part', task.resources && reserved(task.resources)],
    ...used(),
    ['From the cache', bill.cached_parts ? plural(bill.cached_parts, 'part') : null],
    ['Cost', state === 'damaged' ? 'unknown' : isOpen(state) && !bill.cost_uftns ? 'nothing so far' : price(bill.cost_uftns)],
    ['Transaction fees', bill.fees_uftns ? tokens(bill.fees_uftns) : null],
    ['Not paid yet', bill.owed_uftns ? tokens(bill.owed_uftns) : null],
    ['Royalties', bill.royalty_uftns ? tokens(bill.royalty_uftns) : null],
    ['Premium waived', bill.waived_premium_uftns ? tokens(bill.waived_premium_uftns) : null],
    ['Carbon', !bill.intensity_source ? null : bill.energy_mj ? `an estimated ${mass(bill.carbon_ug).join(' ')}` : 'unmetered: no fuel, tokens or CPU time'],
    ['Credits earned', bill.credits_ug ? mass(bill.credits_ug).join(' ') : null],
  ]);
  facts(at('carbon-sources'), carbonSources(bill, Boolean(task.resources)));
  at('carbon-details').hidden = !at('carbon-sources').children.length;
}

/** Returns whether a task has ended with parts that a retry would run. @param {Api['TaskStatus']} task */
const isUnfinished = ({ state, parts_failed: failed, model_call: call }) => !call && (state === 'failed' || state === 'cancelled' || (state === 'done' && failed > 0));

/**
 * Returns what only the CLI can do for a task now, and the command.
 * @param {Api['TaskStatus']} task
 * @returns {[string, string] | null}
 */
function nextCommand(task) {
  const id = short(task.id);
  const dir = task.output_dir ?? task.work_dir;
  if (task.has_unsaved_files && dir) return [`Some files are not in ${dir} yet, because only the CLI writes there. To save them, run:`, command('task', 'wait', id)];
  if (isUnfinished(task) && task.needs_cli_to_retry) return ['The dashboard cannot repeat a task that may have effects outside the mesh. To retry it, run:', command('task', 'retry', '--failed', id)];
  return null;
}

/** @param {Api['ResourceRequest']} resources */
function reserved({ cpus, memory_bytes: memory, gpus, time_ms: timeMs }) {
  const items = [plural(cpus, 'core'), memory ? bytes(memory) : 'the host’s default memory', gpus && plural(gpus, 'GPU'), timeMs && `at most ${span(timeMs / 1000)}`];
  return items.filter(Boolean).join(', ');
}

/** Sums what the finished and the running parts have used. */
function used() {
  const cpuUs = usages.reduce((sum, usage) => sum + usage.cpu_us, overview?.cpu_us ?? 0);
  const peak = Math.max(overview?.peak_memory_bytes ?? 0, ...usages.map((usage) => usage.peak_memory_bytes));
  const { running = 0, paused = 0, unreachable = 0, finishing = 0 } = task?.progress.parts ?? {};
  const omitted = running + paused + unreachable + finishing - usages.length;
  const scope = omitted > 0 ? `, not counting ${plural(omitted, 'part')} in progress` : '';
  return [['CPU time used', cpuUs ? runTime(cpuUs) + scope : null], ['Memory used per part', peak ? `up to ${bytes(peak)}` : null]];
}

/** @param {Api['Bill']} bill @param {boolean} isNative */
function carbonSources(bill, isNative) {
  if (!bill.intensity_source) return [];
  // The estimate of a native job is its host's report.
  const reported = ['Energy reported by hosts', bill.energy_method && !isNative ? `${energy(bill.reported_energy_mj)}, ${METHODS[bill.energy_method]}; moves no money` : null];
  if (!bill.energy_mj) return [reported];
  return [
    ['Energy', `${energy(bill.energy_mj)}, ${isNative && bill.energy_method ? METHODS[bill.energy_method] : ESTIMATE_METHOD}`],
    ['To verify, retry or hedge', bill.extra_runs ? `${mass(bill.extra_carbon_ug).join(' ')} in ${plural(bill.extra_runs, 'run')}` : null],
    ['Baseline', `${mass(bill.baseline_ug).join(' ')}, in the account’s country, or else at the world average`],
    ['Attested renewable', percent(bill.renewable_mj, bill.energy_mj)],
    ['Grid', SOURCES[bill.intensity_source]],
    reported,
  ];
}

/** @param {Api['TaskStatus']} task @param {Api['PartsOverview']} overview */
function showOverview(task, overview) {
  at('task-command').hidden = !overview.command.length;
  const line = blockText(shellLine(overview.command) + (task.parts > 1 ? '  # part 0' : ''));
  if (at('task-command').textContent !== line) at('task-command').textContent = line;
  showMachines(overview);

  const failed = overview.notable.find((row) => row.status === 'failed' || awaitsRetry(row));
  at('task-failure').hidden = !failed;
  if (!failed) return;
  const others = task.parts_failed > 1 ? ` ${plural(task.parts_failed - 1, 'other part has', 'other parts have')} failed too.` : '';
  say(at('task-failure').firstChild, sentence(describePart(task, failed)) + others);
  at('task-failure').lastChild.href = partLink(failed.part);
}

/** Rewords a timeline entry for a private mesh, where members have names and tasks are free by default. */
function reword(/** @type {Api['TimelineEntry']} */ entry) {
  if (!isMembershipClosed()) return entry;
  const detail = exceptQuotes(entry.detail, (own) => own.replace(/\b[0-9a-f]{64}\b/g, short));
  return { ...entry, stage: entry.stage === 'paid' && Number(task?.bill.cost_uftns) === 0 ? 'recorded' : entry.stage, detail: withNames(detail) };
}

/** @param {Api['TaskStatus']} task @param {Api['TimelineEntry'][]} timeline */
function showHistory(task, timeline) {
  const entries = timeline.filter(({ stage }) => task.parts === 1 || !ROUTINE.includes(stage));
  const shown = entries.slice(-HISTORY_SHOWN).map(reword);
  const item = ({ at: time, part, stage, detail }) => element('li', { 'data-severity': SEVERITY[stage] ?? 'wait' },
    element('small', {}, clock(time * 1000)),
    element('p', {}, element('b', {}, stage, part !== null && task.parts > 1 && `, part ${part}`), element('small', {}, detail)));
  draw(at('timeline'), shown, () => shown.map(item));
  say(at('history-sum'), entries.length > shown.length ? `the last ${shown.length} of ${count(entries.length)} entries` : '');
}

/** Sends a command for the task when the button is pressed. */
function act(button, send) {
  button.addEventListener('click', async () => {
    button.disabled = true;
    await send().catch((error) => notice(sentence(error.message), 'fail'));
    button.disabled = false;
    refreshStatus();
  });
}

act(at('task-cancel'), () => post('/v1/tasks/{id}/cancel', {}, route.id));
act(at('task-retry'), () => post('/v1/tasks/{id}/retry', { failed: true }, route.id));
