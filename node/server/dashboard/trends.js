// Trends panel: one small chart per metric, over the last hour, day or week.

import { read } from './client.js';
import { poll } from './poll.js';
import { onRoute, route, setQuery } from './router.js';
import { at, date, draw, element, minute, rough, say, shape } from './text.js';

const RANGES = { '1h': 'hour', '24h': '24 hours', '7d': '7 days' };
const HEIGHT = 40;

const range = () => Object.keys(RANGES).find((name) => name === route.query.get('range')) ?? '1h';
const time = (ms) => (range() === '1h' ? minute(ms) : date(ms));

/** Splits the values at the gaps, and returns each run as a list of [step, value]. */
function runs(values) {
  const found = [];
  values.forEach((value, step) => {
    if (value === null) return;
    if (step === 0 || values[step - 1] === null) found.push([]);
    found.at(-1).push([step, value]);
  });
  return found;
}

/**
 * @param {Api['TrendSeries']} series
 * @param {Api['Trends']} trends
 */
function chart({ label, unit, values }, { start, step_ms: stepMs }) {
  // Rounding must not turn an incomplete share into 100 %.
  const figure = (value) => rough(unit === '%' && value > 99.9 && value < 100 ? 99.9 : value);
  const known = values.filter((value) => value !== null);
  const [least, most, latest] = [Math.min(...known), Math.max(...known), known.at(-1)];
  const y = (value) => (HEIGHT - 1 - ((HEIGHT - 4) * value) / (most || 1)).toFixed(1);
  const lines = runs(values).flatMap((run) => {
    // Extend the run to the edges of its steps, so that a single value is visible too.
    const [[first], [last]] = [run[0], run.at(-1)];
    const points = [[first, run[0][1]], ...run.map(([step, value]) => [step + 0.5, value]), [last + 1, run.at(-1)[1]]].map(([x, value]) => `${x},${y(value)}`).join(' ');
    return [shape('polygon', { points: `${first},${HEIGHT} ${points} ${last + 1},${HEIGHT}` }), shape('polyline', { points })];
  });
  const extent = least === most ? 'no change' : `${figure(least)} to ${figure(most)}`;
  const words = `${label} in the last ${RANGES[range()]}: latest ${figure(latest)} ${unit}, lowest ${figure(least)}, highest ${figure(most)}`;
  const drawing = shape('svg', { viewBox: `0 0 ${values.length} ${HEIGHT}`, preserveAspectRatio: 'none', role: 'img', 'aria-label': words }, ...lines);
  const [value, note] = [element('b', {}, figure(latest)), element('small', {}, extent)];
  drawing.addEventListener('pointermove', ({ offsetX }) => {
    const step = Math.max(0, Math.min(values.length - 1, Math.floor((offsetX / drawing.clientWidth) * values.length)));
    say(value, values[step] === null ? '–' : figure(values[step]));
    say(note, time(start + step * stepMs));
  });
  drawing.addEventListener('pointerleave', () => [say(value, figure(latest)), say(note, extent)]);
  return element('li', {}, element('h3', {}, label), element('p', {}, value, element('span', {}, unit.replace('CO2e', 'CO₂e').replace(' per minute', '/min'))), drawing, note);
}

const refresh = poll(['overview'], () => 10000, async () => {
  const trends = await read('/v1/trends', '', `?range=${range()}`);
  const series = trends.series.filter(({ values }) => values.some((value) => value !== null));
  // A young node has little history. Stretch it over the whole width.
  const skipped = Math.min(...series.map(({ values }) => values.findIndex((value) => value !== null)));
  const start = trends.start + skipped * trends.step_ms;
  const period = !series.length ? 'The first values appear within a minute.' : skipped ? `since ${time(start)}` : `last ${RANGES[range()]}`;
  say(at('trends-sum'), period);
  at('trends-method').hidden = !series.some(({ unit, values }) => unit.includes('CO2e') && values.some((value) => value !== null && value > 0));
  draw(at('trends'), trends, () => series.map((one) => chart({ ...one, values: one.values.slice(skipped) }, { ...trends, start })));
});

function markRange() {
  for (const button of at('ranges').children) button.ariaPressed = String(button.value === range());
}

onRoute(markRange);
at('ranges').addEventListener('click', ({ target }) => {
  if (!target.value) return;
  setQuery('range', target.value);
  markRange();
  refresh();
});
