// Polling for data that is not in the live stream. Only the visible view polls, never in a hidden tab, and not around T.

import { isQuiet } from './bar.js';
import { onRoute, route } from './router.js';
import { at, say, sentence } from './text.js';

const TICK_MS = 250;
const RETRY_MS = 3000;

/**
 * Runs `load` when one of `views` opens, and then `intervalMs()` after each run. An empty list means every view.
 * `load` gets a function that returns false once the user has navigated away. Errors appear at the top of the view.
 * Returns a function that asks for a run as soon as possible.
 * @param {string[]} views
 * @param {() => number} intervalMs
 * @param {(isCurrent: () => boolean) => Promise<unknown>} load
 */
export function poll(views, intervalMs, load) {
  let [ended, isRunning, visit, hasFailed] = [-Infinity, false, 0, false];
  async function tick() {
    if (isRunning || document.hidden || !route.view || (views.length && !views.includes(route.view))) return;
    if (ended > -Infinity && (performance.now() < ended + (hasFailed ? RETRY_MS : intervalMs()) || isQuiet())) return;
    const [mine, problem] = [visit, views.length && at(`${route.view}-view`).querySelector('.problem')];
    [isRunning, ended] = [true, performance.now()];
    const error = await load(() => mine === visit).then(() => null, (error) => error);
    isRunning = false;
    // A TypeError is a bug in the dashboard, not a failed request.
    if (error instanceof TypeError) reportError(error);
    if (mine !== visit) return tick();
    if (problem && (error || hasFailed)) say(problem, error ? sentence(error.message) : '');
    hasFailed = Boolean(error);
    if (ended > -Infinity) ended = performance.now();
  }
  function soon() {
    ended = -Infinity;
    tick();
  }
  onRoute(() => {
    visit += 1;
    // Let the views reset themselves first.
    queueMicrotask(soon);
  });
  setInterval(tick, TICK_MS);
  return soon;
}

onRoute(() => document.querySelectorAll('.problem').forEach((problem) => say(problem, '')));
