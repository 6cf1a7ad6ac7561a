// Whether the mesh keeps its promises, what it holds back, and what has changed lately.

import { at, clock, count, delay, draw, element, facts, plural, say, scopeName, some, span } from './text.js';

const CHANGES = 4;

const words = (name) => name.replaceAll('_', ' ');
/** A bare "full" is read as "out of room". */
const mode = (name) => (name === 'full' ? 'full service' : words(name));

/** @param {Api['LiveState']} news */
export function show({ status: { conflicts, freezes, health, key_figures: figures }, journal }) {
  const breakers = health.breakers.map(({ scope, state }) => `${scopeName(scope)} ${words(state)}`);
  facts(at('health-facts'), [
    ['Mode', freezes.length && health.mode === 'full' ? null : mode(health.mode ?? 'forming')],
    ['Frozen', some(freezes.map(({ scope }) => scopeName(scope)))],
    ['Cut off by a breaker', some(breakers) || 'nothing'],
    ['Confirmed down', nodes(health.down) || 'no node'],
    ['Conflicts', conflicts.logged ? `${count(conflicts.open)} open of ${count(conflicts.logged)}` : 'none'],
    ['In quarantine', conflicts.quarantined ? plural(conflicts.quarantined, 'agent') : null],
  ]);
  const changes = journal.slice(0, CHANGES);
  draw(at('journal'), changes, () => changes.map(change));
  const gap = figures.silent.length ? `; no counts from ${nodes(figures.silent)}` : '';
  say(at('figures-sum'), figures.sectors.length ? `last 24 hours, ${some(figures.sectors.map((sector) => `sector ${sector}`))}${gap}` : '');
  draw(at('figures'), figures.rows.map((row) => [row.value, row.met]),
    () => (figures.rows.length ? figures.rows.map(figure) : element('li', { class: 'hint' }, 'Nothing is counted yet.')));
}

const nodes = (all) => some(all.map((node) => `node ${node}`));

/** @param {Api['Change']} change */
function change({ at: time, kind, subject, state, reason, is_warning: isWarning }) {
  const what = { failure: words(state), mode: mode(state) }[kind] ?? `${kind} ${words(state)}`;
  return element('li', { 'data-severity': isWarning ? 'warn' : 'none' }, element('small', {}, clock(time * 1000)),
    element('p', {}, element('b', {}, `${subject === 'global' ? 'the mesh' : scopeName(subject)}: ${what}`),
      element('small', {}, reason)));
}

/** @param {Api['FigureRow']} row */
function figure({ label, unit, value, target, at_least: isFloor, met }) {
  // Rounded away from the target: a miss never reads as if it were met.
  const text = (number) => (unit === 'ms' ? (number < 60000 ? delay(number * 1000) : span(number / 1000)) : `${(isFloor ? Math.floor : Math.ceil)(number / 100) / 100} %`);
  const [severity, mark, name] = met === null ? ['wait', '·', 'not counted yet'] : met ? ['none', '✓', 'met'] : ['warn', '✕', 'missed'];
  return element('li', { 'data-severity': severity }, element('i', { role: 'img', 'aria-label': name }, mark), element('span', {}, label),
    value === null ? element('small', {}, 'none yet') : element('b', {}, text(value)), element('small', {}, `${isFloor ? '≥' : '≤'} ${text(target)}`));
}
