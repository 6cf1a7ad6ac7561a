// Plan view: the graph, simulation and source of one plan, and its approval.

import { post, read } from './client.js';
import { HAZARDS, graph } from './graph.js';
import { planState, problem, proposer, refresh as refreshPlans } from './plans.js';
import { poll } from './poll.js';
import { onRoute, route, setHeading } from './router.js';
import * as simulation from './simulation.js';
import { badge, empty, table } from './table.js';
import { at, block, bytes, command, date, draw, element, facts, notice, plural, say, sentence, short, tokens } from './text.js';

const DAY_MS = 24 * 3600 * 1000;

const [form, steps] = [at('approval'), graph(at('plan-graph'))];
/** @type {Api['PlanDetail'] | undefined} The plan on the screen. Commands name its full hash, never the prefix in the URL. */
let shown;

const showInputs = table(at('input-list'), {
  label: 'Files to read', size: 10, columns: [['Path'], ['Size', 'number']], key: (/** @type {Api['InputRow']} */ input) => input.path,
  cells: ({ path, hash, bytes: size, is_bound_by_path: mayChange }) =>
    [{ text: path, note: mayChange ? 'The approval covers any content at this path.' : hash && short(hash) }, hash ? bytes(size) : 'missing'],
});

onRoute(() => {
  if (route.view !== 'plan') return;
  shown = undefined;
  at('plan-body').hidden = true;
  draw(at('plan-badge'), null, () => []);
  setHeading(`Plan ${short(route.id)}`);
});

const refresh = poll(['plan'], () => 5000, async (isCurrent) => {
  const detail = await read('/v1/plans/{id}', shown?.plan.hash ?? route.id);
  if (!isCurrent()) return;
  const before = shown;
  // The hash covers the steps, so the graph can keep its layout.
  shown = { ...detail, steps: before?.steps ?? detail.steps };
  at('plan-body').hidden = false;
  showApproval(shown);
  showStart(shown);
  if (before && JSON.stringify(before.simulation) === JSON.stringify(detail.simulation)) return;
  showContent(shown);
  if (before) return;
  form.elements.budget.value = (detail.plan.approval ?? detail.plan).budget_uftns / 1e6;
  form.elements.valid.value = detail.plan.schedule ? 90 * DAY_MS : DAY_MS;
});

/** @param {Api['PlanDetail']} detail */
function showContent(detail) {
  const simulated = new Map(detail.simulation?.steps.map((row) => [row.step, row]));
  say(at('steps-sum'), plural(detail.steps.length, 'step'));
  steps.show(detail.steps, ({ path }) => {
    const row = simulated.get(path);
    return { text: !row ? '' : row.calls === null ? '? calls' : plural(row.calls, 'call'), detail: row?.sample && `Sample of the result:\n${row.sample}` };
  });
  draw(at('plan-source'), detail.source, () => block(detail.source));
  showInputs(detail.inputs, ['The plan reads no files.'], detail.plan.hash);
  at('simulated').hidden = !detail.simulation;
  say(at('simulation-sum'), detail.simulation ? 'No agent, model or tool was called.' : 'None. Run “mesh30k plan simulate” on the plan’s file.');
  if (detail.simulation) simulation.show(detail.simulation);
}

/** @param {Api['PlanDetail']} detail */
function showApproval({ plan, simulation, needs_cli_to_approve: needsCli }) {
  const { text, severity } = planState(plan);
  setHeading(plan.name || 'Plan');
  draw(at('plan-badge'), text, () => badge(text, severity));
  say(at('plan-problem'), problem(plan));
  say(at('plan-hash'), plan.hash);
  facts(at('plan-facts'), [
    ['Proposed by', proposer(plan)],
    ['Created', date(plan.created)],
    ['Folder', plan.folder],
    ['Hazard', `${plan.hazard}: ${HAZARDS[plan.hazard].meaning}`],
    ['Schedule (UTC)', plan.schedule],
    ['Next run', plan.next_run && date(plan.next_run)],
    [plan.approval ? 'Approved budget' : 'Requested budget', `${tokens((plan.approval ?? plan).budget_uftns)} per run`],
    ['Approved until', plan.approval && date(plan.approval.expires)],
  ]);
  const mayRun = plan.may_run && !plan.is_revoked;
  form.hidden = mayRun || !simulation || Boolean(needsCli);
  const why = plan.is_revoked ? 'The dashboard cannot undo a revocation.' : 'The dashboard cannot approve this proposal, because it needs more rights than a login has.';
  draw(at('plan-cli'), [mayRun, needsCli, why, plan.hash], () => !mayRun && needsCli && empty(`${why} To review and approve it, run:`, command('plan', 'approve', short(plan.hash))));
  at('plan-reject').hidden = plan.may_run || Boolean(plan.approval || plan.is_revoked);
  say(at('plan-reject'), plan.is_proposal ? 'Reject and delete' : 'Reject');
  at('plan-revoke').hidden = !plan.approval && plan.next_run === null;
  say(at('plan-run'), plan.schedule ? 'Start the schedule' : 'Run');
}

/** @param {Api['PlanParameter']} parameter */
function argumentField({ name, type, default: usual }) {
  const choices = type === 'bool' ? ['true', 'false'] : typeof type === 'object' && 'choice' in type ? type.choice : null;
  if (!choices) return element('label', {}, name, element('input', { name, value: usual, placeholder: usual === null && 'required', autocomplete: 'off' }));
  const options = [...(usual === null ? [''] : []), ...choices].map((value) => element('option', { value, selected: value === usual && '' }, value || 'choose one'));
  return element('label', {}, name, element('select', { name }, ...options));
}

/**
 * Offers to start a plan. A login may not set arguments, so the fields build a command unless all have their defaults.
 * @param {Api['PlanDetail']} detail
 */
function showStart({ plan, parameters }) {
  const mayStart = plan.may_run && !plan.is_revoked && plan.next_run === null;
  draw(at('plan-arguments'), plan.hash, () => parameters.map(argumentField));
  at('plan-arguments').hidden = !mayStart || !parameters.length;

  const fields = at('plan-arguments').querySelectorAll('[name]');
  const flags = parameters.flatMap(({ name, default: usual }, place) => {
    const { value } = fields[place];
    return value === usual ? [] : ['--arg', `${name}=${value || (usual === null ? 'VALUE' : '')}`];
  });
  const line = mayStart && flags.length ? command('plan', 'run', short(plan.hash), ...flags) : '';
  draw(at('plan-command'), line, () => line && empty('A plan runs with the owner’s rights, so only the CLI may set its arguments. Run:', line));
  at('plan-run').hidden = !mayStart || flags.length > 0;
}

at('plan-arguments').addEventListener('input', () => shown && showStart(shown));

/** Calls `send` with the hash of the plan on the screen. @param {(hash: string) => Promise<unknown>} send */
async function act(button, send) {
  if (!shown) return;
  const before = location.hash;
  button.disabled = true;
  await send(shown.plan.hash).catch((error) => notice(sentence(error.message), 'fail'));
  button.disabled = false;
  // After a navigation, the new view loads its own data.
  if (location.hash === before) refresh();
  refreshPlans();
}

form.addEventListener('submit', (event) => {
  event.preventDefault();
  const { budget, valid, approve } = form.elements;
  const terms = { budget_uftns: Math.round(budget.valueAsNumber * 1e6), valid_ms: Number(valid.value) };
  act(approve, (hash) => post('/v1/plans/{id}/approve', terms, hash).then(() => notice('You approved the plan. It has not started yet.', 'none')));
});
at('plan-revoke').addEventListener('click', ({ target }) =>
  act(target, (hash) => post('/v1/plans/{id}/revoke', {}, hash).then(() => notice('The plan starts no further runs. Runs in progress are cancelled.', 'none'))));
at('plan-reject').addEventListener('click', ({ target }) => act(target, async (hash) => {
  const plan = await post('/v1/plans/{id}/revoke', {}, hash);
  notice(plan.is_proposal ? 'You rejected the plan, and the node has deleted it.' : 'You rejected the plan. It stays in the list as revoked.', 'none');
  location.hash = '#/plans';
}));
at('plan-run').addEventListener('click', ({ target }) => act(target, async (hash) => {
  const { run } = await post('/v1/plans/{id}/run', { arguments: {} }, hash);
  notice(run ? 'The run has started.' : 'The schedule is active.', 'none');
  if (run) location.hash = `#/runs/${run.id}`;
}));
