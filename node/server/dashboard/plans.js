// Plans page, and the notices on other pages that a plan or a run waits for the owner.

import { isLoggedIn, read } from './client.js';
import { ago } from './directory.js';
import { HAZARDS } from './graph.js';
import { poll } from './poll.js';
import { route } from './router.js';
import { table } from './table.js';
import { at, count, date, mass, plural, price, say, short, tokens } from './text.js';

/** @param {Api['PlanRow']} plan */
export function planState({ may_run: mayRun, approval, next_run: next, problem, is_revoked: isRevoked }) {
  if (isRevoked) return { text: 'revoked', severity: 'wait' };
  if (!mayRun) return { text: approval ? 'approval expired' : 'not approved', severity: 'warn' };
  return next ? { text: 'scheduled', severity: problem ? 'warn' : 'frozen' } : { text: approval ? 'approved' : 'allowed by policy', severity: 'none' };
}

/** @param {Api['RunRow']} run */
export const runState = ({ state }) => ({ text: state, severity: { running: 'frozen', waiting: 'warn', paused: 'warn', done: 'none', failed: 'fail', cancelled: 'wait' }[state] });
/** @param {Api['PlanRow']} plan */
export const proposer = ({ proposed_by: token }) => (token === null ? 'the owner' : `token “${token}”`);
/** @param {Api['PlanRow']} plan */
export const problem = (plan) => (plan.problem ? `Schedule: ${plan.problem}` : '');
/** Agents that report neither fuel nor tokens count as zero. @param {{ carbon_ug: number }} use */
export const carbon = ({ carbon_ug: ug }) => (ug ? mass(ug).join(' ') : 'none metered');
/** @param {Api['Hazard']} hazard */
export const hazardCell = (hazard) => ({ text: hazard, severity: HAZARDS[hazard].severity });

/** @param {Api['PlanRow']} plan */
const title = ({ name, hash }) => ({ text: name || 'Plan', href: `#/plans/${hash}`, note: short(hash) });
const key = (/** @type {Api['PlanRow']} */ plan) => plan.hash;

const showWaiting = table(at('proposal-list'), {
  label: 'Plans that wait for approval', key, size: 10,
  columns: [['Plan'], ['Proposed by'], ['Hazard'], ['Budget', 'number extra']],
  cells: (plan) => [title(plan), { text: proposer(plan), note: ago(plan.created) }, hazardCell(plan.hazard), tokens(plan.budget_uftns)],
});
const showPlans = table(at('plan-list'), {
  label: 'Other plans', key, size: 10,
  columns: [['Plan'], ['State'], ['Hazard', 'extra'], ['Schedule (UTC)', 'extra'], ['Next run']],
  cells: (plan) => [
    title(plan), { ...planState(plan), note: problem(plan) }, hazardCell(plan.hazard), plan.schedule ?? '–', plan.next_run ? date(plan.next_run) : '–',
  ],
});
const showRuns = table(at('run-list'), {
  label: 'Runs', key: (/** @type {Api['RunRow']} */ run) => run.id, size: 10,
  columns: [['Run'], ['State'], ['Started'], ['Calls', 'number extra'], ['Cost', 'number extra money'], ['Est. carbon', 'number extra']],
  cells: (run) => [
    { text: run.name || 'Run', href: `#/runs/${run.id}`, note: short(run.id) }, { ...runState(run), note: run.open_questions > 0 && plural(run.open_questions, 'question') },
    ago(run.started), count(run.calls_done), price(run.cost_uftns), carbon(run),
  ],
});

/** @param {Api['RunRow']} run */
const needsOwner = (run) => run.open_questions > 0 || run.state === 'paused';

export const refresh = poll([], () => (route.view === 'plans' ? 2000 : 5000), async () => {
  const [plans, runs] = isLoggedIn() ? await Promise.all([read('/v1/plans'), read('/v1/runs')]) : [[], []];
  const started = new Set(runs.map((run) => run.plan));
  const isNew = (/** @type {Api['PlanRow']} */ plan) => !plan.may_run && !plan.approval && !plan.is_revoked && !started.has(plan.hash);
  const [waiting, others] = [plans.filter(isNew), plans.filter((plan) => !isNew(plan))];
  // The owner knows about their own drafts, so only a token's proposals are announced.
  const proposals = waiting.filter((plan) => plan.is_proposal);
  const [stuck, held] = [others.filter((plan) => plan.problem), runs.filter(needsOwner)];
  const calls = [[proposals.length, 'proposed plan'], [held.length, 'run'], [stuck.length, 'schedule']].filter(([number]) => number);
  const total = proposals.length + held.length + stuck.length;
  at('plan-count').hidden = at('plan-call').hidden = !total;
  say(at('plan-count').firstChild, count(total));
  say(at('plan-call').firstChild, `Waiting for you: ${calls.map(([number, noun]) => plural(number, noun)).join(', ')}.`);
  if (route.view !== 'plans') return;
  const rank = (/** @type {Api['PlanRow']} */ plan) => (plan.problem ? 0 : plan.next_run ? 1 : 2);
  say(at('plans-sum'), `${plural(plans.length, 'plan')}, ${plural(runs.length, 'run')}`);
  at('proposals').hidden = !waiting.length;
  showWaiting([...new Set([...proposals, ...waiting])], ['']);
  showRuns([...new Set([...held, ...runs])], ['No runs yet.']);
  showPlans(others.sort((a, b) => rank(a) - rank(b)), ['No approved plans. To start from an example, run:', 'mesh30k plan examples']);
});
