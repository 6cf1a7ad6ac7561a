// Carbon panel: a dot map of grid carbon intensity, and the countries that have nodes.

import { read, world } from './client.js';
import { state, status } from './directory.js';
import { poll } from './poll.js';
import { at, count, country, draw, element, plural, say, shape } from './text.js';

/** Polling interval. Oracles report hourly, and nodes rarely join from a new country. */
const ASK_MS = 60000;
/** Thresholds of the colour scale, in grams of CO2e per kilowatt-hour. */
const STEPS_G = [100, 300, 500, 700];
/** Maximum number of countries in the list. The map shows all of them. */
const LISTED = 8;

/** @type {World | undefined} */
let map;

poll(['ledger'], () => ASK_MS, async () => {
  map ??= await world();
  const [answer] = await Promise.all([read('/v1/carbon/intensity'), status()]);
  render(map, answer, state?.earnings?.zone.slice(0, 2));
});

const grade = (grams) => (grams === undefined ? 'none' : STEPS_G.filter((step) => step <= grams).length);

/**
 * @param {World} map
 * @param {Api['IntensityAnswer']} answer
 */
function render({ width, height, countries }, answer, mine) {
  // The map shows whole countries. A zone's name starts with its country's code.
  const hosts = [...new Set(answer.hosts.map((zone) => zone.slice(0, 2)))];
  const regions = answer.zones.filter((row) => row.zone.length === 2);
  const grams = new Map(regions.map((row) => [row.zone, row.mg_per_kwh / 1000]));
  const live = regions.filter((row) => row.source === 'oracles').map((row) => row.zone);
  const intensity = (code) => `${count(grams.get(code))} g${live.includes(code) ? ' live' : ''}`;
  const title = (code) => shape('title', {}, `${country(code)}: ${grams.has(code) ? intensity(code) : 'no data'}`);
  const land = ([code, { dots }]) =>
    shape('path', { 'data-grade': grade(grams.get(code)), d: dots.map((dot) => `M${dot % width} ${Math.floor(dot / width)}h0`).join('') }, title(code));
  const pin = (code) => {
    const [cx, cy] = countries[code].middle;
    return shape('circle', { 'data-grade': grade(grams.get(code)), cx, cy, r: code === mine ? 1.7 : 1.1 }, title(code));
  };
  const cleanest = hosts.toSorted((one, other) => (grams.get(one) ?? 0) - (grams.get(other) ?? 0));
  const listed = cleanest.filter((code, place) => place < LISTED || code === mine);
  const row = (code) => element('li', { 'data-grade': grade(grams.get(code)) }, element('i'),
    element('span', {}, country(code), code === mine ? element('small', {}, ' this node') : null), element('b', {}, intensity(code)));
  say(at('carbon-sum'), `nodes run in ${plural(hosts.length, 'country', 'countries')}`);
  draw(at('carbon'), [[...grams], hosts, mine, live], () => [
    shape('svg', { viewBox: `-1 -1 ${width + 1} ${height + 1}`, role: 'img', 'aria-label': 'Carbon intensity of electricity by country' },
      ...Object.entries(countries).filter(([, { dots }]) => dots.length).map(land), ...hosts.filter((code) => code in countries).map(pin)),
    element('ul', { class: 'countries', 'aria-label': 'Countries with nodes, cleanest first' }, ...listed.map(row),
      hosts.length > listed.length ? element('li', { class: 'hint' }, `and ${hosts.length - listed.length} more`) : null),
    element('ul', { class: 'legend' },
      ...[0, ...STEPS_G].map((from) => element('li', { 'data-grade': grade(from) }, element('i'), from ? `from ${from}` : `under ${STEPS_G[0]}`)),
      element('li', {}, 'g CO₂e per kWh; yearly averages unless marked live. Rings mark countries with nodes.')),
  ]);
}
