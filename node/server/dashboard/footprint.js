// The carbon panels of the Ledger page: totals, an hourly chart, the tables by country, purpose and grid, and the sources.

import { isWorkPaid } from './directory.js';
import { empty, table } from './table.js';
import { TOTAL_METHOD, amount, at, country, date, draw, element, energy, facts, mass, percent, plural, shape, tiles, tokens } from './text.js';

const HOUR_MS = 3_600_000;
/** The chart shows at least a day, and the node keeps the hours of a week. */
const [HOURS_MIN, HOURS_MAX] = [25, 7 * 24 + 1];
const CHART_HEIGHT = 60;

/** @param {Api['Use']} work */
export const isUnmetered = (work) => work.parts > 0 && work.unmetered_parts === work.parts;
/** @param {Api['Use']} work */
const savedUg = (work) => work.baseline_ug - work.carbon_ug;
const shortMass = (ug) => mass(ug).join(' ').replace(' CO₂e', '');
/** @param {Api['Use']} work */
export const emitted = (work) => (isUnmetered(work) ? 'unknown' : shortMass(work.carbon_ug));
/** @param {Api['Use']} work */
const saved = (work) => (isUnmetered(work) ? 'unknown' : shortMass(savedUg(work)));

/** Builds the table of one grouping. `name` returns a group's display name. */
function groupTable(id, heading, name) {
  return table(at(id), {
    label: `Emissions by ${heading.toLowerCase()}`,
    size: 8,
    columns: [[heading], ['Emitted', 'number'], ['Saved', 'number'], ['Cost (FTNS)', 'number money'], ['Waived (FTNS)', 'number money extra']],
    key: (/** @type {Api['CarbonGroup']} */ group) => group.name,
    cells: (group) => {
      const work = group.total;
      const note = `${plural(work.parts, 'part')}${work.unmetered_parts ? `, ${work.unmetered_parts} unmetered` : ''}`;
      return [{ text: name(group.name), note }, emitted(work), saved(work), amount(work.total_uftns), amount(work.waived_premium_uftns)];
    },
  });
}

const showCountries = groupTable('country-list', 'Country', country);
const showPurposes = groupTable('purpose-list', 'Purpose', (purpose) => purpose);
// A zone's name starts with its country's code.
const showGrids = groupTable('grid-list', 'Grid', (zone) => (zone.length > 2 ? `${country(zone.slice(0, 2))} (${zone})` : country(zone)));

/** @param {Api['CarbonSummary']} summary */
export function showFootprint(summary) {
  const { total } = summary;
  const known = (ug) => (isUnmetered(total) ? ['–', 'unmetered'] : mass(ug));
  const emissions = [['Emitted (estimate)', ...known(total.carbon_ug)], ['Saved by clean placement', ...known(savedUg(total))]];
  const cost = ['Cost', amount(total.total_uftns), 'FTNS'];
  const waived = ['Waived for vulnerable countries', amount(total.waived_premium_uftns), 'FTNS'];
  tiles(at('footprint-tiles'), isWorkPaid() || total.total_uftns ? [cost, ...emissions, waived] : emissions);
  for (const part of document.querySelectorAll('#ledger-view [data-needs-work]')) part.toggleAttribute('hidden', !total.parts);
  draw(at('footprint-day'), [summary.hours, summary.since, Math.floor(summary.time / HOUR_MS), total.parts], () => {
    if (total.parts) return summary.hours.some((hour) => hour.total.energy_mj) && chart(summary);
    const run = isWorkPaid() ? 'mesh30k run builtin:toolbox --remote -- spin 100' : 'mesh30k run -- hostname';
    return empty(`The ledger has recorded no ${isWorkPaid() ? 'paid ' : ''}work in this period. To run a task:`, run);
  });
  showCountries(summary.countries, ['No work.']);
  showPurposes(summary.purposes, ['No work.']);
  showGrids(summary.grids, ['No work.']);
  showSources(total);
}

/** @param {Api['Use']} total */
function showSources(total) {
  const share = (mj) => percent(mj, total.energy_mj);
  const annualMj = total.energy_mj - total.live_mj - total.fallback_mj;
  const estimates = [
    ['Energy', `${energy(total.energy_mj)}, estimated ${TOTAL_METHOD}`],
    ['Baseline', `${mass(total.baseline_ug).join(' ')}: the same energy at the annual average intensity of the requester’s country, or else of all countries. Saved is the baseline minus the emissions, and can be negative.`],
    ['Extra runs', total.extra_carbon_ug ? `${mass(total.extra_carbon_ug).join(' ')} of the emissions, to verify, retry or hedge parts` : null],
    ['Parts', 'calls to another node’s model are recorded in batches, and each batch counts as one part'],
    ['Omitted', 'runs that ended after their task’s last result; each task’s page counts them'],
    ['Intensity', `${share(total.live_mj)} live, ${share(annualMj)} annual average, ${share(total.fallback_mj)} fallback`],
    ['Renewable', `${share(total.renewable_mj)} of the energy is attested as on-site or contracted`],
    ['Location', `${share(total.attested_mj)} of the energy was used in an attested location`],
  ];
  const payments = [
    ['Cost', 'the hosts’ prices, carbon charges, premiums and royalties, without transaction fees'],
    ['Credits', `${mass(total.credits_ug).join(' ')} issued`],
    ['Vulnerable', `the countries on the access list; the waived premiums use the current rate, and their hosts earned ${tokens(total.access_hosts_uftns)}`],
  ];
  facts(at('footprint-facts'), [
    ['Unmetered', total.unmetered_parts ? `${plural(total.unmetered_parts, 'part')} with unknown emissions` : null],
    ...(total.energy_mj ? estimates : []),
    ['By hosts', `${energy(total.measured_mj)} measured, ${energy(total.reported_mj - total.measured_mj)} estimated; unverified`],
    ...(isWorkPaid() ? payments : []),
  ]);
}

/** @param {Api['CarbonSummary']} summary */
function chart({ hours, since, time }) {
  const now = Math.floor(time / HOUR_MS);
  const ago = (hour) => now - hour / HOUR_MS;
  const width = Math.min(HOURS_MAX, Math.max(HOURS_MIN, ago(since ?? hours[0].hour) + 1));
  const most = Math.max(1, ...hours.flatMap(({ total }) => [total.carbon_ug, total.baseline_ug]));
  function bar(back, ug, kind, thickness) {
    const height = Math.max(1, (CHART_HEIGHT * ug) / most);
    return shape('rect', { class: kind, x: 10 * (width - 1 - back) + (8 - thickness) / 2, y: CHART_HEIGHT - height, width: thickness, height });
  }
  /** @param {Api['CarbonHour']} row */
  const column = ({ hour, total }) => shape('g', {}, bar(ago(hour), total.baseline_ug, 'baseline', 8), bar(ago(hour), total.carbon_ug, 'bar-in', 4),
    shape('title', {}, `From ${date(hour)}: ${emitted(total)} emitted, ${saved(total)} saved`));
  return [
    shape('svg', { viewBox: `0 0 ${10 * width - 2} ${CHART_HEIGHT}`, preserveAspectRatio: 'none', role: 'img', 'aria-label': 'Emissions and baseline by hour' },
      ...Array.from({ length: width }, (_, back) => bar(back, 0, 'track', 8)), ...hours.filter(({ total }) => total.energy_mj).map(column)),
    element('p', { class: 'hint axis' }, element('span', {}, date((now - width + 1) * HOUR_MS)), element('span', {}, 'now')),
    element('p', { class: 'hint' }, 'Emissions by hour (coloured), and the baseline (grey): the same work in the requester’s country, or else at the mean of all countries.'),
  ];
}
