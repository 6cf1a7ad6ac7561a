// The simulation panel of the plan view.

import { carbon, hazardCell } from './plans.js';
import { table } from './table.js';
import { ESTIMATE_METHOD } from './task.js';
import { at, block, bytes, count, delay, draw, element, price, say, span, tiles } from './text.js';

/** Further diffs are rendered when the user opens them. */
const DIFFS_OPEN = 5;
const LEVELS = ['high', 'medium', 'low', 'none'];

export const time = (ms) => (ms < 60000 ? delay(1000 * ms) : span(ms / 1000));

const showEffects = table(at('effect-list'), {
  label: 'Effects', columns: [['Step'], ['Hazard']], key: (/** @type {Api['PlanEffect']} */ effect) => effect,
  cells: (effect) => [{ text: effect.step, tags: [effect.is_conditional && 'conditional'], note: effect.description }, hazardCell(effect.hazard)],
});
const showDisclosures = table(at('disclosure-list'), {
  label: 'Data that leaves this machine', columns: [['Step'], ['Visible to'], ['Size', 'number']], key: (/** @type {Api['Disclosure']} */ row) => row,
  cells: (row) => [{ text: row.step, note: `From ${row.sources.join(', ') || 'the plan’s text'}` }, row.to, row.bytes === null ? 'unknown' : bytes(row.bytes)],
});
const showEstimates = table(at('estimate-list'), {
  label: 'Estimates by step', size: 10, key: (/** @type {Api['SimulatedStep']} */ row) => row.step,
  columns: [['Step'], ['Calls', 'number'], ['Sampled', 'number extra'], ['Time', 'number'], ['Cost', 'number extra'], ['Est. carbon', 'number extra']],
  cells: ({ step, calls, sampled, estimate }) => [
    { text: step, note: calls === null && 'The estimate is for one item.' }, calls === null ? 'unknown' : count(calls), count(sampled),
    time(estimate.time_ms), price(estimate.cost_uftns), carbon(estimate),
  ],
});

/** @param {Api['Simulation']} simulation */
export function show({ total, steps, effects, writes, disclosures, failures, warnings }) {
  tiles(at('estimate'), [['Time, without waiting for people', time(total.time_ms), ''], ['Cost', price(total.cost_uftns), ''], ['Estimated carbon', carbon(total), '']]);
  say(at('estimate-method'), total.carbon_ug ? `Carbon is ${ESTIMATE_METHOD}.` : '');
  const problems = [...failures.map((text) => ['Failure: ', text]), ...warnings.map((text) => ['Warning: ', text])];
  draw(at('warnings'), problems, () => problems.map(([lead, text]) => element('li', { class: 'callout', 'data-severity': 'warn' }, element('b', {}, lead), text)));
  for (const [id, rows] of Object.entries({ effects, writes, disclosures })) say(at(`${id}-sum`), rows.length ? count(rows.length) : 'none');
  for (const [id, rows] of Object.entries({ effect: effects, disclosure: disclosures })) at(`${id}-list`).hidden = !rows.length;
  // The most dangerous effects must be on the first page.
  showEffects(effects.toSorted((a, b) => LEVELS.indexOf(a.hazard) - LEVELS.indexOf(b.hazard)), ['']);
  showDisclosures(disclosures, ['']);
  showEstimates(steps, ['No step calls an action.']);
  draw(at('write-list'), writes, () => writes.map(fileWrite));
}

/** @param {Api['FileWrite']} write */
function fileWrite({ step, path, exists, is_append: isAppend, diff }, place) {
  const change = path.includes('*') && !isAppend ? 'created or replaced' : !exists ? 'created' : isAppend ? 'appended to' : 'replaced';
  const note = `${change} by ${step}${diff === null ? '; the content is not known yet or is not text' : diff ? '' : '; no change'}`;
  const head = [element('b', {}, path), ' ', element('small', {}, note)];
  if (!diff) return element('p', {}, ...head);
  const details = element('details', { open: place < DIFFS_OPEN && '' }, element('summary', {}, ...head));
  details.addEventListener('toggle', () => details.append(coloured(diff)), { once: true });
  return details;
}

function coloured(diff) {
  const box = block(diff);
  const lines = box.textContent.split(/(?<=\n)/);
  box.replaceChildren();
  for (const line of lines) box.appendChild(element('span', { class: { '+': 'added', '-': 'removed' }[line[0]] })).textContent = line;
  return box;
}
