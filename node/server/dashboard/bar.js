// Header bar: the node's verdict, age of the data and countdown to the next T, with the alert list below it.

import { session } from './client.js';
import { setHealth } from './router.js';
import { at, commandLine, draw, element, say, span } from './text.js';

/** The node counts as unresponsive after this long without a message. */
const STALE_MS = 5000;
/** Quiet window around T. The node sends nothing and the dashboard draws nothing, because it may share a CPU with agents. */
const STILL_MS = { before: 2000, after: 500 };
const TICK_MS = 250;

/** @typedef {Omit<Api['Finding'], 'kind'>} Trouble */

/** @type {Api['LiveState'] | undefined} */
let state;
/** Monotonic time of the last message. The browser's wall clock is never compared with the node's. */
let heard = performance.now();
/** @type {Trouble | undefined} */
let lost;
let isStill = false;

/** @param {Api['LiveState']} news */
export function show(news) {
  [state, heard, lost] = [news, performance.now(), undefined];
  say(at('chain'), news.status.chain);
  const { node, name, replay, one_party: solePowers } = news.status;
  const labels = `${solePowers?.length ? ' · run by one party' : ''}${replay ? ' · replayed latencies' : ''}`;
  say(at('who'), `${node === null ? 'not registered yet' : name ?? `node ${node}`}${labels}`);
  tick();
}

export function showLost(why, isStarting) {
  lost = outage(why, isStarting ? 'wait' : 'fail');
  tick();
}

/** @returns {Trouble} */
const outage = (cause, severity) => ({ cause, severity, facts: [], remedy: state ? 'The data below is out of date.' : null, command: null, scope: null });

/** Returns true during the quiet window around T. */
export const isQuiet = () => isStill;

function tick() {
  if (document.hidden || session.isLocked) return;
  const age = performance.now() - heard;
  const left = state?.next_target_us ? (state.next_target_us - state.now_us) / 1000 - age : -Infinity;
  const isAhead = left > -STILL_MS.after;
  isStill = isAhead && left < STILL_MS.before;
  say(at('countdown').firstChild, isStill ? 'now' : isAhead ? `in ${span(left / 1000)}` : 'none');
  at('countdown').hidden = !isAhead;
  at('countdown').toggleAttribute('data-near', isAhead && left < 10000);
  // Always draw a fresh message: with back-to-back events, the node sends only in the gaps between them.
  if (isStill && age > TICK_MS) return;
  const silence = lost ?? (age > STALE_MS ? outage(`No update from the node for ${span(age / 1000)}.`, 'fail') : null);
  const troubles = silence ? [silence] : state?.status.alerts ?? [];
  const { level, summary } = silence ? { level: silence.severity, summary: silence.severity === 'wait' ? 'Starting' : 'No response' }
    : state?.status.verdict ?? { level: 'wait', summary: 'Connecting' };
  say(at('news').firstChild, state ? (age < 1500 ? 'now' : `${span(age / 1000)} ago`) : '–');
  say(at('health'), summary);
  setHealth(summary);
  at('health').dataset.severity = level === 'ok' ? 'none' : level;
  document.body.toggleAttribute('data-stale', Boolean(silence));
  list(troubles);
}

/** @param {Trouble[]} troubles */
function list(troubles) {
  const rows = at('troubles').firstChild;
  at('troubles').hidden = !troubles.length;
  // The text changes over time. Update it in place, so that a button is not replaced just before a click.
  draw(rows, troubles.map(({ severity, scope, command }) => [severity, scope, command]), () => troubles.map(({ severity, scope, command }) =>
    element('li', { 'data-severity': severity }, element('p', {}, element('b'), element('span')),
      severity === 'frozen' && scope ? element('button', { 'data-order': 'thaw', 'data-scope': scope }, 'Thaw…') : command && commandLine(command))));
  troubles.forEach(({ cause, facts, remedy }, place) => {
    const [first, second] = rows.children[place].firstChild.children;
    say(first, [cause, ...facts].join(' '));
    say(second, remedy ?? '');
  });
}

setInterval(tick, TICK_MS);
