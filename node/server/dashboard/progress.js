// The progress of a task, in the words of `mesh30k task show`.

import { count, element, plural, shape } from './text.js';

/** The statuses of a part, in the order of the bar. @type {Record<Api['PartStatus'], string>} */
export const SEVERITIES = {
  done: 'none', failed: 'fail', stopped: 'warn', finishing: 'frozen', running: 'frozen', paused: 'warn', unreachable: 'warn', queued: 'wait', unfinished: 'wait',
};

/** Returns the statuses that some parts have, each with their number. @param {Api['TaskProgress']} progress */
export const tally = ({ parts }) => Object.keys(SEVERITIES).filter((status) => parts[status]).map((status) => ({ status, parts: parts[status] }));

/** Returns a text such as `7 done, 1 failed, 32 queued`. @param {Api['TaskProgress']} progress */
export function counts(progress) {
  const text = tally(progress).map(({ status, parts }) => `${count(parts)} ${status}`).join(', ');
  return progress.failed_once ? `${text} (${count(progress.failed_once)} failed once)` : text;
}

/** Rounds an estimate up to seconds, or from one minute on to minutes. */
export function timeLeft(remainingMs) {
  if (remainingMs <= 59000) return `about ${Math.max(1, Math.ceil(remainingMs / 1000))} s left`;
  const minutes = Math.ceil(remainingMs / 60000);
  const units = [[Math.floor(minutes / 1440), 'd'], [Math.floor(minutes / 60) % 24, 'h'], [minutes % 60, 'min']];
  const first = units.findIndex(([number]) => number);
  return `about ${units.slice(first, first + 2).filter(([number]) => number).flat().join(' ')} left`;
}

/** Says when a running task will end, or why that is unknown. @param {Api['TaskStatus']} task */
export function estimate({ state, parts, reason, progress }) {
  if (typeof progress.remaining_ms === 'number') return timeLeft(progress.remaining_ms);
  if (state !== 'running' || !parts || reason) return '';
  if (parts === 1) return 'no estimate, because the task has only one part';
  return progress.parts.done ? 'no estimate, because the last parts take longer than the others' : 'no estimate until a part has succeeded';
}

/** Draws one segment for each status. Even a single failed part among many stays visible. @param {Api['TaskProgress']} progress */
export function progressBar(progress) {
  const rows = tally(progress);
  const total = rows.reduce((sum, row) => sum + row.parts, 0);
  const segments = [];
  let before = 0;
  for (const { status, parts } of rows) {
    const width = Math.max(1, (100 * parts) / total);
    const x = Math.min((100 * before) / total, 100 - width);
    before += parts;
    if (SEVERITIES[status] === 'wait') continue;
    const segment = shape('rect', { x: `${x}%`, width: `${width}%`, height: '100%', 'data-severity': SEVERITIES[status] });
    // Later segments cover earlier ones.
    if (status === 'failed') segments.unshift(segment);
    else segments.push(segment);
  }
  const finished = (progress.parts.done ?? 0) + (progress.parts.failed ?? 0);
  const attributes = {
    class: 'progress', role: 'progressbar', 'aria-label': 'Parts finished', 'aria-valuemin': 0, 'aria-valuemax': total, 'aria-valuenow': finished,
    'aria-valuetext': `${plural(total, 'part')}: ${counts(progress)}`,
  };
  return element('div', attributes, shape('svg', { 'aria-hidden': 'true' }, ...segments.reverse()));
}
