// Carbon: the chart of emissions by hour, the map of grid intensity, and the explorer's page with both.

import { world } from '../client.js';
import { empty } from '../table.js';
import { TOTAL_METHOD, count, country, date, element, energy, mass, plural, shape } from '../text.js';
import { SLOW_MS, get } from './api.js';
import { callout, figures, hint, panel } from './widgets.js';

const HOUR_MS = 3_600_000;
/** The chart shows at least a day, and the node keeps the hours of a week. */
const HOURS_MIN = 25;
const HOURS_MAX = 7 * 24 + 1;
const CHART_HEIGHT = 60;
/** Thresholds of the map's colour scale, in grams of CO2e per kilowatt-hour. */
const STEPS_G = [100, 300, 500, 700];
/** Maximum number of countries in the list. The map shows all of them. */
const LISTED = 8;
/** @type {Record<string, string>} */
const PERIODS = { '24h': '24 h', '7d': '7 d', all: 'All' };

/** @param {Api['Use']} work */
export const isUnmetered = (work) => work.parts > 0 && work.unmetered_parts === work.parts;
/** @param {Api['Use']} work */
export const savedUg = (work) => Number(work.baseline_ug) - Number(work.carbon_ug);
/** @param {Integer} ug @returns {string} */
const shortMass = (ug) => mass(Number(ug)).join(' ').replace(' CO₂e', '');
/** @param {Api['Use']} work */
export const emitted = (work) => (isUnmetered(work) ? 'unknown' : shortMass(work.carbon_ug));
/** @param {Api['Use']} work */
export const saved = (work) => (isUnmetered(work) ? 'unknown' : shortMass(savedUg(work)));

/** Returns the value and the note of a tile that shows a period's emissions. @param {Api['CarbonSummary']} summary */
export function emissionsTile({ total, is_complete: isScanned, missing_blocks: missing }) {
  if (!isScanned) return { value: '–', note: 'still scanning blocks' };
  if (!total.parts) return { value: '–', note: 'no work recorded' };
  if (isUnmetered(total)) return { value: '–', note: `${plural(total.parts, 'part')}, unmetered` };
  const bound = missing || total.unmetered_parts ? 'at least' : 'estimated';
  return { value: emitted(total), note: `CO₂e ${bound}, from ${plural(total.parts, 'part')}` };
}

/** Charts the emissions by hour. Returns null if no work was metered. @param {Api['CarbonSummary']} summary @returns {HTMLElement | null} */
export function emissionsChart({ hours, since, time }) {
  const metered = hours.filter(({ total }) => total.energy_mj);
  if (!metered.length) return null;

  const now = Math.floor(time / HOUR_MS);
  const ago = (/** @type {number} */ hour) => now - hour / HOUR_MS;
  const width = Math.min(HOURS_MAX, Math.max(HOURS_MIN, ago(since ?? hours[0].hour) + 1));
  const most = Math.max(1, ...hours.flatMap(({ total }) => [Number(total.carbon_ug), Number(total.baseline_ug)]));
  /** @param {number} back @param {Integer} ug @param {string} kind @param {number} thickness */
  function bar(back, ug, kind, thickness) {
    const height = Math.max(1, (CHART_HEIGHT * Number(ug)) / most);
    return shape('rect', { class: kind, x: 10 * (width - 1 - back) + (8 - thickness) / 2, y: CHART_HEIGHT - height, width: thickness, height });
  }

  const columns = metered.map(({ hour, total }) => shape('g', {}, bar(ago(hour), total.baseline_ug, 'baseline', 8), bar(ago(hour), total.carbon_ug, 'bar-in', 4),
    shape('title', {}, `From ${date(hour)}: ${emitted(total)} emitted, ${saved(total)} saved`)));
  return element('div', { class: 'emissions' },
    element('p', { class: 'hint axis' }, `${shortMass(most)} CO₂e per hour`),
    shape('svg', { viewBox: `0 0 ${10 * width - 2} ${CHART_HEIGHT}`, preserveAspectRatio: 'none', role: 'img', 'aria-label': 'Emissions and baseline by hour' },
      ...Array.from({ length: width }, (_, back) => bar(back, 0, 'track', 8)), ...columns),
    element('p', { class: 'hint axis' }, element('span', {}, date((now - width + 1) * HOUR_MS)), element('span', {}, 'now')),
    hint('Emissions by hour (coloured), and the baseline (grey): the same work in the requester’s country, or else at the mean of all countries.'));
}

/** Returns the codes of the countries that have nodes. A zone's name starts with its country's code. @param {Api['IntensityAnswer']} answer */
export const hostCountries = ({ hosts }) => [...new Set(hosts.map((zone) => zone.slice(0, 2)))];
/** @param {number | undefined} grams */
const grade = (grams) => (grams === undefined ? 'none' : STEPS_G.filter((step) => step <= grams).length);

/**
 * Draws a dot map of the grids' carbon intensity, and lists the countries that have nodes.
 * @param {World} map @param {Api['IntensityAnswer']} answer @param {string} [mine] The country of the user's node.
 * @returns {HTMLElement}
 */
export function intensityMap({ width, height, countries }, answer, mine) {
  const hosts = hostCountries(answer);
  const regions = answer.zones.filter((row) => row.zone.length === 2);
  const grams = new Map(regions.map((row) => [row.zone, row.mg_per_kwh / 1000]));
  const live = regions.filter((row) => row.source === 'oracles').map((row) => row.zone);
  const intensity = (/** @type {string} */ code) => (grams.has(code) ? `${count(grams.get(code))} g${live.includes(code) ? ' live' : ''}` : 'no data');
  const title = (/** @type {string} */ code) => shape('title', {}, `${country(code)}: ${intensity(code)}`);

  const land = Object.entries(countries).filter(([, { dots }]) => dots.length).map(([code, { dots }]) =>
    shape('path', { 'data-grade': grade(grams.get(code)), d: dots.map((dot) => `M${dot % width} ${Math.floor(dot / width)}h0`).join('') }, title(code)));
  const pins = hosts.filter((code) => code in countries).map((code) => {
    const [cx, cy] = countries[code].middle;
    return shape('circle', { 'data-grade': grade(grams.get(code)), cx, cy, r: code === mine ? 1.7 : 1.1 }, title(code));
  });

  const cleanest = hosts.toSorted((one, other) => (grams.get(one) ?? 0) - (grams.get(other) ?? 0));
  const listed = cleanest.filter((code, place) => place < LISTED || code === mine).map((code) => element('li', { 'data-grade': grade(grams.get(code)) }, element('i'),
    element('span', {}, country(code), code === mine && element('small', {}, ' this node')), element('b', {}, intensity(code))));
  return element('div', { class: 'intensity' },
    shape('svg', { viewBox: `-1 -1 ${width + 1} ${height + 1}`, role: 'img', 'aria-label': 'Carbon intensity of electricity by country' }, ...land, ...pins),
    element('ul', { class: 'countries', 'aria-label': 'Countries with nodes, cleanest first' }, ...listed,
      hosts.length > listed.length && element('li', { class: 'hint' }, `and ${hosts.length - listed.length} more`)),
    element('ul', { class: 'legend' },
      ...[0, ...STEPS_G].map((from) => element('li', { 'data-grade': grade(from) }, element('i'), from ? `from ${from}` : `under ${STEPS_G[0]}`)),
      element('li', {}, 'g CO₂e per kWh; yearly averages unless marked live. Rings mark countries with nodes.')));
}

/** @param {string} period */
export const getSummary = (period) => get('/v1/carbon/summary', { query: { period }, reuseMs: SLOW_MS });

/** @param {Api['CarbonSummary']} summary @returns {Child[]} */
function totals(summary) {
  const { total } = summary;
  if (!summary.is_complete) return [empty('The node is still scanning blocks.')];
  if (!total.parts) return [empty('The ledger has recorded no paid work in this period.')];
  return [
    figures([
      ['Emitted', emitted(total), 'CO₂e, estimated'], ['Saved by clean placement', saved(total), 'CO₂e, against the baseline'],
      ['Energy', energy(Number(total.energy_mj)), `for ${plural(total.parts, 'part')}`],
    ]),
    emissionsChart(summary),
    hint(`Estimated ${TOTAL_METHOD}.`),
  ];
}

/** @type {World | undefined} */
let map;

/** @param {Visit} visit @returns {Promise<View>} */
export async function carbonPage({ query }) {
  const period = Object.keys(PERIODS).find((name) => name === query.get('period')) ?? '24h';
  const [summary, grids, loaded] = await Promise.all([getSummary(period), get('/v1/carbon/intensity', { reuseMs: SLOW_MS }), map ?? world()]);
  map = loaded;

  const periods = Object.entries(PERIODS).map(([name, text]) => element('a', { class: 'button', href: `#carbon?period=${name}`, 'aria-current': name === period && 'true' }, text));
  return {
    title: 'Carbon',
    beside: [element('div', { class: 'actions', role: 'group', 'aria-label': 'Period' }, ...periods)],
    body: [
      summary.missing_blocks > 0 && callout('warn', `This node has pruned ${plural(summary.missing_blocks, 'block')}, or never downloaded them. The figures leave out their work.`),
      panel('All paid work', totals(summary)),
      panel('Grid carbon intensity', [intensityMap(loaded, grids)], hint(`nodes run in ${plural(hostCountries(grids).length, 'country', 'countries')}`)),
    ],
  };
}
