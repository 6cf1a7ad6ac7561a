// Run view: live progress, questions, bill, result and audit log of one run of a plan.

import { post, read, request } from './client.js';
import { graph } from './graph.js';
import { carbon, refresh as refreshPlans, runState } from './plans.js';
import { poll } from './poll.js';
import * as questions from './questions.js';
import { onRoute, route, setHeading } from './router.js';
import { time } from './simulation.js';
import { badge, table } from './table.js';
import { AUTOMATIC_BYTES, output } from './output.js';
import { at, clock, count, date, draw, element, facts, notice, plural, price, say, sentence, short, tokens, TOTAL_METHOD } from './text.js';

const WAIT_MS = 15000;
/** The most entries in one response, and the most that the view keeps. */
const LOG = { page: 1000, kept: 10000 };

const [form, stepGraph] = [at('resume'), graph(at('run-graph'))];
/** @type {Api['RunRow'] | undefined} */
let run;
/** @type {Api['StepRow'][] | undefined} */
let steps;
/** @type {Api['AuditEntry'][]} */
let log = [];
let [opened, mayWait, longPoll] = ['', false, new AbortController()];

const isFinal = () => run?.state === 'done' || run?.state === 'cancelled';

const showLog = table(at('audit-list'), {
  label: 'Audit log', size: 15, columns: [['Entry'], ['Time', 'number']], key: (/** @type {Api['AuditEntry']} */ entry) => entry.hash,
  cells: ({ number, at: ms, text }) => [`${number}. ${text}`, `${date(ms)}${clock(1000 * ms).slice(5)}`],
});

onRoute(() => {
  longPoll.abort();
  [longPoll, mayWait] = [new AbortController(), false];
  if (route.view !== 'run' || route.id === opened) return;
  [run, steps, log, opened] = [undefined, undefined, [], route.id];
  questions.clear();
  for (const id of ['run-body', 'run-pause', 'run-cancel', 'resume']) at(id).hidden = true;
  for (const id of ['run-badge', 'run-output']) draw(at(id), null, () => []);
  setHeading(`Run ${short(route.id)}`);
});

poll(['run'], () => (isFinal() && mayWait ? WAIT_MS : 0), async (isCurrent) => {
  const query = run && mayWait ? `?after=${run.version}&wait_ms=${WAIT_MS}` : '';
  mayWait = false;
  const detail = await read('/v1/runs/{id}', run?.id ?? route.id, query, longPoll.signal);
  const [graph, entries] = await Promise.all([
    // A run can outlive its stored plan, and then has no graph.
    steps ?? read('/v1/plans/{id}', detail.run.plan).then((plan) => plan.steps, (error) => (error.status === 404 ? [] : Promise.reject(error))),
    read('/v1/runs/{id}/log', detail.run.id, `?after=${log.at(-1)?.number ?? 0}`),
  ]);
  if (!isCurrent()) return;
  const isNews = run && (run.state !== detail.run.state || run.open_questions !== detail.run.open_questions);
  [run, steps, log, mayWait] = [detail.run, graph, [...log, ...entries].slice(-LOG.kept), entries.length < LOG.page];
  show(detail);
  showProgress(detail, graph);
  questions.show(detail);
  showLog(log.toReversed(), ['The log is empty.'], run.id);
  if (isNews) refreshPlans();
});

/** @param {Api['RunDetail']} detail */
function show({ run, written }) {
  const [{ state }, { text, severity }] = [run, runState(run)];
  setHeading(run.name || 'Run');
  draw(at('run-badge'), text, () => badge(text, severity));
  at('run-body').hidden = false;
  at('run-pause').hidden = state !== 'running' && state !== 'waiting';
  at('run-cancel').hidden = isFinal();
  if (form.hidden) form.elements.budget.value = run.budget_uftns / 1e6;
  form.hidden = state !== 'paused' && state !== 'failed';
  at('run-reason').dataset.severity = severity;
  say(at('run-reason'), state === 'waiting' ? '' : sentence(run.reason ?? ''));
  facts(at('run-facts'), [
    ['ID', short(run.id)],
    ['Plan', { text: short(run.plan), href: `#/plans/${run.plan}` }],
    ['Started', date(run.started)],
    ['Duration', run.ended && time(run.ended - run.started)],
    ['Calls done', count(run.calls_done)],
    ['Reused from earlier runs', run.calls_reused ? count(run.calls_reused) : null],
    ['Cost', !isFinal() && !run.cost_uftns ? 'nothing so far' : price(run.cost_uftns)],
    ['Budget', tokens(run.budget_uftns)],
    ['Estimated carbon', run.carbon_ug ? `${carbon(run)}, ${TOTAL_METHOD}` : carbon(run)],
  ]);
  at('written').hidden = !written.length;
  draw(at('written-list'), written, () => written.map((path) => element('li', {}, path)));
  at('run-result').hidden = state !== 'done';
  if (state === 'done') draw(at('run-output'), run.id, () => result(run.id));
}

function result(id) {
  const box = element('div', { class: 'outputs' });
  const hint = (text) => element('p', { class: 'hint' }, text);
  request(`/v1/runs/${id}/output`).then(async (answer) => {
    if (Number(answer.headers.get('content-length')) <= AUTOMATIC_BYTES) return output({ name: 'result', content: await answer.blob() });
    await answer.body?.cancel();
    return hint('The result is too large to show here.');
  }).catch((error) => hint(sentence(error.message))).then((content) => box.append(content));
  return box;
}

/** @param {Api['RunDetail']} detail @param {Api['StepRow'][]} steps */
function showProgress({ run, steps: progress, questions }, steps) {
  const [reached, asking] = [new Map(Object.entries(progress)), new Set(questions.map((question) => question.step))];
  /** @returns {import('./graph.js').Status} */
  function status({ path }) {
    const counts = reached.get(path);
    if (!counts) return { text: isFinal() ? 'not run' : 'pending' };
    const { total, done, skipped, failed } = counts;
    const [ended, detail] = [done + skipped, total > 1 ? `${count(done)} done, ${count(skipped)} skipped and ${count(failed)} failed of ${count(total)}` : null];
    const [word, severity] = asking.has(path) ? ['asks you', 'warn'] : failed ? ['failed', 'fail']
      : ended < total ? (run.state === 'running' ? ['running', 'frozen'] : ['stopped', 'wait']) : done || !total ? ['done', 'none'] : ['skipped', 'wait'];
    return { text: total > 1 ? `${word} ${failed || ended}/${total}` : word, severity, share: total ? ended / total : 1, detail };
  }
  const finished = [...reached.values()].filter(({ total, done, skipped }) => done + skipped === total).length;
  say(at('progress-sum'), steps.length ? `${count(finished)} of ${plural(steps.length, 'step')} finished` : 'The node no longer has this plan.');
  at('run-graph').hidden = !steps.length;
  stepGraph.show(steps, status);
}

/** Sends a command. The long poll then reports the change. @param {'pause' | 'resume' | 'cancel'} verb @param {Posted<'/v1/runs/{id}/resume'>} body */
async function act(button, verb, body = {}) {
  button.disabled = true;
  await post(`/v1/runs/{id}/${verb}`, body, run?.id).catch((error) => notice(sentence(error.message), 'fail'));
  button.disabled = false;
}
at('run-pause').addEventListener('click', ({ target }) => act(target, 'pause'));
at('run-cancel').addEventListener('click', ({ target }) => act(target, 'cancel'));
form.addEventListener('submit', (event) => {
  event.preventDefault();
  const budget = Math.round(form.elements.budget.valueAsNumber * 1e6);
  act(form.elements.resume, 'resume', budget === run?.budget_uftns ? {} : { budget_uftns: budget });
});
