// Whether the mesh keeps its promises, what it holds back, and what has changed lately.

import { at, clock, count, delay, draw, element, facts, plural, say, scopeName } from './text.js';

const CHANGES = 6;

const words = (name) => name.replaceAll('_', ' ');

/** @param {Api['LiveState']} news */
export function show({ status: { conflicts, health, key_figures: figures }, journal }) {
  const breakers = health.breakers.map(({ scope, state }) => `${scopeName(scope)} ${words(state)}`);
  facts(at('health-facts'), [
    ['Mode', health.mode === 'full' ? 'full service' : words(health.mode ?? 'forming')],
    ['Cut off by a breaker', some(breakers) || 'nothing'],
    ['Down', some(health.down.map((node) => `node ${node}`)) || 'no node'],
    ['Conflicts', conflicts.logged ? `${count(conflicts.open)} open of ${count(conflicts.logged)}` : 'none'],
    ['In quarantine', conflicts.quarantined ? plural(conflicts.quarantined, 'agent') : null],
  ]);
  const changes = journal.slice(0, CHANGES);
  draw(at('journal'), changes, () => changes.map(change));
  say(at('figures-sum'), figures.sectors.length ? `last 24 hours, ${plural(figures.sectors.length, 'sector')}` : '');
  draw(at('figures'), figures.rows.map((row) => [row.value, row.met]),
    () => (figures.rows.length ? figures.rows.map(figure) : element('li', { class: 'hint' }, 'Nothing is counted yet.')));
}

const some = (all) => all.slice(0, 3).join(', ') + (all.length > 3 ? ` and ${all.length - 3} more` : '');

/** @param {Api['Change']} change */
function change({ at: time, kind, subject, state, reason, is_warning: isWarning }) {
  return element('li', { 'data-severity': isWarning ? 'warn' : 'none' }, element('small', {}, clock(time * 1000)),
    element('p', {}, element('b', {}, `${subject === 'global' ? 'the mesh' : scopeName(subject)}: ${kind === 'failure' ? '' : `${kind} `}${words(state)}`),
      element('small', {}, reason)));
}

/** @param {Api['FigureRow']} row */
function figure({ label, unit, value, target, at_least: isFloor, met }) {
  // Rounded away from the target: a miss never reads as if it were met.
  const text = (number) => (unit === 'ms' ? delay(number * 1000) : `${(isFloor ? Math.floor : Math.ceil)(number / 100) / 100} %`);
  const [severity, mark, name] = met === null ? ['wait', '·', 'not counted yet'] : met ? ['none', '✓', 'met'] : ['warn', '✕', 'missed'];
  return element('li', { 'data-severity': severity }, element('i', { role: 'img', 'aria-label': name }, mark), element('span', {}, label),
    value === null ? element('small', {}, 'none yet') : element('b', {}, text(value)), element('small', {}, `${isFloor ? '≥' : '≤'} ${text(target)}`));
}
