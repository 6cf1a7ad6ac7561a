// The bar: whether all is well, how old the news are, when the next T is; below it what is wrong and what to do.

import { at, commandLine, draw, element, plural, say, span } from './text.js';

/** A node that says nothing for so long is not well, or not there. */
const STALE_MS = 5000;
/** From so long before T to so long after it the node composes nothing, and nothing is drawn here: page and agents may share a processor. */
const STILL_MS = { before: 2000, after: 500 };
const TICK_MS = 250;

/** @typedef {Omit<Api['Trouble'], 'kind'>} Trouble */

/** @type {Api['LiveState'] | undefined} */
let state;
/** By a clock that nobody sets: the browser's time of day is never compared with the node's. */
let heard = performance.now();
/** @type {Trouble | undefined} */
let lost;

/** @param {Api['LiveState']} news */
export function show(news) {
  [state, heard, lost] = [news, performance.now(), undefined];
  say(at('chain'), news.status.chain);
  const { node, replay } = news.status;
  say(at('who'), `${node === null ? 'not registered yet' : `node ${node}`}${replay ? ' · replayed delays' : ''}`);
  tick();
}

export function showLost(why, isStarting) {
  lost = outage(why, isStarting ? 'wait' : 'fail');
  tick();
}

/** @returns {Trouble} */
const outage = (what, severity) => ({ what, severity, advice: state ? 'What is shown below is from before.' : '', command: null, scope: null });

const missed = () => state?.status.key_figures.rows.filter((row) => row.met === false).length ?? 0;

/** @param {Trouble[]} troubles The worst first. */
function verdict(troubles) {
  if (!state) return 'Connecting';
  if (!troubles.length) return missed() ? `Running, ${plural(missed(), 'target')} missed` : 'All is well';
  const [{ severity, scope }] = troubles;
  const alike = troubles.filter((trouble) => trouble.severity === severity).length;
  /** @type {Record<Trouble['severity'], string>} */
  const words = {
    fail: plural(alike, 'failure'), frozen: scope === 'global' ? 'Frozen' : 'Partly frozen', wait: 'Getting ready', warn: plural(alike, 'warning'),
  };
  return words[severity];
}

function tick() {
  if (document.hidden) return;
  const age = performance.now() - heard;
  const left = state?.next_target_us ? (state.next_target_us - state.now_us) / 1000 - age : -Infinity;
  const isAhead = left > -STILL_MS.after;
  const isStill = isAhead && left < STILL_MS.before;
  say(at('countdown').firstChild, isStill ? 'now' : isAhead ? `in ${span(left / 1000)}` : 'none');
  at('countdown').toggleAttribute('data-near', isAhead && left < 10000);
  // News are always shown: where instants follow each other, the node picks the moments between them.
  if (isStill && age > TICK_MS) return;
  const silence = lost ?? (age > STALE_MS ? outage(`The node has said nothing for ${span(age / 1000)}.`, 'fail') : null);
  const troubles = silence ? [silence] : state?.status.troubles ?? [];
  const words = silence ? (silence.severity === 'wait' ? 'Starting' : 'No answer') : verdict(troubles);
  say(at('news').firstChild, state ? (age < 1500 ? 'now' : `${span(age / 1000)} ago`) : '–');
  say(at('health'), words);
  say(document.querySelector('title'), `${words} · mesh30k`);
  at('health').dataset.severity = troubles[0]?.severity ?? (state && !missed() ? 'none' : 'wait');
  document.body.toggleAttribute('data-stale', Boolean(silence));
  list(troubles);
}

/** @param {Trouble[]} troubles */
function list(troubles) {
  const rows = at('troubles').firstChild;
  at('troubles').hidden = !troubles.length;
  // The words change with the time; a button that somebody is about to press must not.
  draw(rows, troubles.map(({ severity, scope, command }) => [severity, scope, command]), () => troubles.map(({ severity, scope, command }) =>
    element('li', { 'data-severity': severity }, element('p', {}, element('b'), element('span')),
      severity === 'frozen' && scope ? element('button', { 'data-order': 'thaw', 'data-scope': scope }, 'Thaw…') : command && commandLine(command))));
  troubles.forEach(({ what, advice }, place) => {
    const [first, second] = rows.children[place].firstChild.children;
    say(first, what);
    say(second, advice);
  });
}

setInterval(tick, TICK_MS);
