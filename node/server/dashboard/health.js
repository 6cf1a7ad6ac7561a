// Health and SLO panels: operating mode, freezes, circuit breakers, recent event log entries and SLIs.

import { isMembershipClosed, members, nodeName, withNames } from './directory.js';
import { at, clock, count, delay, draw, element, facts, plural, say, scopeName, some, span } from './text.js';

const CHANGES = 4;

const words = (name) => name.replaceAll('_', ' ');
/** "full" alone could be misread as "at capacity". */
const mode = (name) => (name === 'full' ? 'full service' : words(name));

/** @param {Api['LiveState']} news */
export function show({ status: { conflicts, freezes, health, offline, slis: figures, verdict }, event_log: eventLog }) {
  const breakers = health.breakers.map(({ scope, state }) => `${scopeName(scope)} ${words(state)}`);
  // The mode only restricts mesh-wide events, and is always `full` in a private mesh. It must not contradict an alert.
  const hidesMode = health.mode === 'full' && (isMembershipClosed() || verdict?.level !== 'ok');
  facts(at('health-facts'), [
    ['Mode', hidesMode ? null : mode(health.mode ?? 'forming')],
    ['Frozen', some(freezes.map(({ scope }) => scopeName(scope)))],
    ['Tripped circuit breakers', some(breakers) || 'none'],
    ['Offline', nodes(offline) || 'none'],
    ['Conflicts', conflicts.logged ? `${count(conflicts.open)} open of ${count(conflicts.logged)}` : 'none'],
    ['In quarantine', conflicts.quarantined ? plural(conflicts.quarantined, 'agent') : null],
  ]);
  const changes = eventLog.slice(0, CHANGES);
  draw(at('journal'), [changes, members.length], () => changes.map(change));
  const gap = figures.unresponsive.length ? `; no data from ${nodes(figures.unresponsive)}` : '';
  const outage = figures.rows.some((row) => row.sli === 'sector_recovery' && row.samples > 0) ? '; excludes events during failovers' : '';
  const emulated = figures.emulated ? '; includes emulated agents' : '';
  say(at('figures-sum'), figures.sectors.length ? `last 24 hours, ${some(figures.sectors.map((sector) => `sector ${sector}`))}${gap}${outage}${emulated}` : '');
  draw(at('figures'), figures.rows.map((row) => [row.value, row.met, isEarly(row)]),
    () => (figures.rows.length ? figures.rows.map(figure) : element('li', { class: 'hint' }, 'No data yet.')));
}

const nodes = (all) => some(all.map(nodeName));

/** @param {Api['Change']} change */
function change({ at: time, kind, subject, state, reason, is_warning: isWarning }) {
  const what = { failure: words(state), freeze: words(state), mode: mode(state) }[kind] ?? `${kind} ${words(state)}`;
  // This reason counts the nodes' built-in workers as agents.
  const isMisleading = kind === 'mode' && state === 'full' && isMembershipClosed();
  return element('li', { 'data-severity': isWarning ? 'warn' : 'none' }, element('small', {}, clock(time * 1000)),
    element('p', {}, element('b', {}, `${subject === 'global' ? 'the mesh' : withNames(scopeName(subject))}: ${what}`),
      !isMisleading && element('small', {}, reason)));
}

/**
 * Returns true if there are so few samples that a single bad one misses the target. A 99 % target needs 100 samples, and a
 * 95th percentile needs 20.
 * @param {Api['SliRow']} row
 */
const isEarly = ({ unit, target, at_least: isFloor, samples }) => samples < (unit === 'ms' ? 20 : 1e6 / (isFloor ? 1e6 - target : target));

/** Formats parts per million. Rounds in the unfavourable direction, so that a near miss never appears to meet the target. */
function share(ppm, isFloor) {
  const rounded = (isFloor ? Math.floor : Math.ceil)(ppm / 100) / 100;
  if (rounded === 0 && ppm > 0) return '< 0.01 %';
  return rounded === 100 && ppm < 1e6 ? '> 99.99 %' : `${rounded} %`;
}

/** @param {Api['SliRow']} row */
function figure(row) {
  const { label, unit, value, target, at_least: isFloor, met } = row;
  const text = (number) => (unit === 'ms' ? (number < 60000 ? delay(number * 1000) : span(number / 1000)) : share(number, isFloor));
  const [severity, mark, name] = met === null ? ['wait', '·', 'no data yet'] : met ? ['none', '✓', 'met']
    : isEarly(row) ? ['wait', '·', 'too few samples'] : ['warn', '✕', 'missed'];
  return element('li', { 'data-severity': severity }, element('i', { role: 'img', 'aria-label': name, title: name }, mark), element('span', {}, label),
    value === null ? element('small', {}, 'no data') : element('b', {}, text(value)), element('small', {}, `${isFloor ? '≥' : '≤'} ${text(target)}`));
}
