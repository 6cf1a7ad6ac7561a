// The carbon panels of the Ledger page: totals, an hourly chart, the tables by country, purpose and grid, and the sources.

import { isWorkPaid } from './directory.js';
import { emissionsChart, emitted, isUnmetered, saved, savedUg } from './explorer/carbon.js';
import { empty, table } from './table.js';
import { TOTAL_METHOD, amount, at, country, draw, energy, facts, mass, percent, plural, tiles, tokens } from './text.js';

const HOUR_MS = 3_600_000;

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
    if (total.parts) return emissionsChart(summary);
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
