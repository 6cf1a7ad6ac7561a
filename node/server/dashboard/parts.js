// The parts of a task, as a timeline by machine and as a table. Neither grows with the number of parts.

import { read } from './client.js';
import { agentName, nodeName, withNames } from './directory.js';
import { SEVERITIES, counts, tally } from './progress.js';
import { route } from './router.js';
import { table } from './table.js';
import { at, bytes, clock, count, delay, draw, element, percent, plural, price, say, shape, span } from './text.js';

const PAGE_ROWS = 10;
const MACHINES_SHOWN = 16;
/** The height of a row of bars, and the most that all rows of one machine may take. */
const LANE_PX = 16;
const MACHINE_PX = 96;
/** The narrowest bar, as a share of the chart's width. */
const BAR_MIN = 0.004;

/** The index at which each page of the table starts, up to the current one. */
let pageStarts = [0];
let nextStart = 0;
let onPageChange = () => {};

/** Names a part as the terminal does. A bare number as its name would look like a second index. @param {Api['PartRow']} row */
const partLabel = ({ part, name }) => (name ? `Part ${part} (${/^\d+$/.test(name) ? `input ${name}` : name})` : `Part ${part}`);
export const partLink = (part) => `#/tasks/${route.id}?part=${part}`;
export const runTime = (us) => (us < 100e6 ? delay(us) : span(us / 1e6));

/** Says how a part has failed. The text continues a sentence that starts with the part. @param {Api['PartRow']} row */
const cause = (row) => withNames(row.cause ?? '');

/** Returns whether a part has failed on one host, and waits for an attempt on another. @param {Api['PartRow']} row */
export const awaitsRetry = (row) => Boolean(row.cause) && (row.status === 'queued' || row.status === 'unfinished');

/** States a part's host, and its status or its failure. @param {Api['TaskStatus']} task @param {Api['PartRow']} row */
export function describePart(task, row) {
  // The host of a part that waits is its next one.
  const place = typeof row.host === 'number' && !awaitsRetry(row) ? ` on ${nodeName(row.host)}` : '';
  return `${task.parts > 1 ? partLabel(row) : 'The program'}${place} ${cause(row) || `is ${row.status}`}`;
}

/** @typedef {{ row: Api['PartRow'], usage?: Omit<Api['PartUsage'], 'part'> | null, cpus?: number }} Line */

const showLines = table(at('part-list'), {
  label: 'Parts',
  size: PAGE_ROWS,
  columns: [['Part'], ['State'], ['Node'], ['Time', 'number'], ['CPU', 'number extra'], ['Memory', 'number extra'], ['Cost', 'number extra money']],
  key: (/** @type {Line} */ { row }) => row.part,
  cells({ row, usage, cpus }) {
    const run = row.result?.run;
    const host = typeof row.host === 'number' && { text: nodeName(row.host), href: `#/nodes/${row.host}`, note: typeof run?.agent === 'number' && !cpus && agentName(run.agent) };
    return [
      { text: partLabel(row), href: partLink(row.part) },
      { text: row.status, severity: SEVERITIES[row.status], note: cause(row), tags: [Boolean(run?.is_verified) && 'verified', Boolean(row.result) && !run && 'cached'] },
      host || '–',
      usage ? runTime(usage.wall_us) : row.time ? span(row.time.ran_ms / 1000) : '–',
      usage && cpus ? `${percent(usage.cpu_us, usage.wall_us * cpus)} of ${plural(cpus, 'core')}` : '–',
      usage?.peak_memory_bytes ? bytes(usage.peak_memory_bytes) : '–',
      run ? price(run.cost_uftns) : '–',
    ];
  },
});

/** Returns to the first page, without a filter. `listener` is called when the user wants another page. */
export function resetTable(listener) {
  pageStarts = [0];
  at('part-status').value = '';
  onPageChange = listener;
}

/** Fetches the current page of the table, and the first row of the next page. */
export function loadPage(id) {
  const status = at('part-status').value;
  return read('/v1/tasks/{id}/parts', id, `?from=${pageStarts.at(-1)}&limit=${PAGE_ROWS + 1}${status && `&status=${status}`}`);
}

/** @param {Api['TaskStatus']} task @param {Api['PartRow'][]} rows @param {Api['PartUsage'][]} usages */
export function showTable(task, rows, usages) {
  const filter = at('part-status');
  const line = (row) => ({ row, usage: row.result?.run ?? usages.find(({ part }) => part === row.part), cpus: task.resources?.cpus });
  showLines(rows.slice(0, PAGE_ROWS).map(line), [filter.value ? `No part is ${filter.value}.` : 'This task has no parts.'], `${task.id} ${filter.value} ${pageStarts}`);
  nextStart = rows[PAGE_ROWS]?.part ?? 0;
  at('parts-previous').disabled = pageStarts.length === 1;
  at('parts-next').disabled = !nextStart;
  at('parts-pager').hidden = pageStarts.length === 1 && !nextStart;
  filter.hidden = task.parts < 2;
  const present = tally(task.progress).map(({ status }) => status);
  for (const option of filter.options) option.hidden = Boolean(option.value) && !option.selected && !present.includes(option.value);
}

at('part-status').append(...Object.keys(SEVERITIES).map((status) => element('option', { value: status }, status)));
at('part-status').addEventListener('input', () => {
  pageStarts = [0];
  onPageChange();
});
at('parts-previous').addEventListener('click', () => {
  if (pageStarts.length > 1) pageStarts.pop();
  onPageChange();
});
at('parts-next').addEventListener('click', () => {
  if (nextStart && nextStart !== pageStarts.at(-1)) pageStarts.push(nextStart);
  onPageChange();
});

/**
 * Puts each span into the first lane that is free at its start. Times are not exact, so spans may overlap by `slackMs`.
 * @param {Api['PartSpan'][]} spans
 */
function assignLanes(spans, slackMs) {
  const laneEnds = [];
  const placed = spans.toSorted((one, other) => one.start_ms - other.start_ms).map((span) => {
    const free = laneEnds.findIndex((end) => end <= span.start_ms + slackMs);
    const lane = free < 0 ? laneEnds.length : free;
    laneEnds[lane] = span.end_ms;
    return { span, lane };
  });
  return { placed, lanes: laneEnds.length };
}

/** @param {Api['PartSpan'][]} spans */
function machineRow(node, spans, { fromMs, lengthMs, slackMs }) {
  const { placed, lanes } = assignLanes(spans, slackMs);
  const lanePx = Math.min(LANE_PX, MACHINE_PX / lanes);
  // Failed parts come last, so that no other bar covers them.
  placed.sort((one, other) => Number(one.span.status === 'failed') - Number(other.span.status === 'failed'));
  const bars = placed.map(({ span: { status, start_ms: startMs, end_ms: endMs, first_part: part, parts }, lane }) => {
    const width = Math.max(BAR_MIN, (endMs - startMs) / lengthMs);
    const x = Math.min((startMs - fromMs) / lengthMs, 1 - width);
    const title = parts === 1 ? `Part ${part}: ${status}, ${runTime(1000 * (endMs - startMs))}` : `${plural(parts, 'part')}: ${status}`;
    const box = { x: `${100 * x}%`, width: `${100 * width}%`, y: lane * lanePx, height: lanePx };
    return shape('rect', { ...box, 'data-severity': SEVERITIES[status], 'data-part': part, 'data-parts': parts }, shape('title', {}, title));
  });
  /** @type {Api['TaskProgress']['parts']} */
  const parts = {};
  for (const span of spans) parts[span.status] = (parts[span.status] ?? 0) + span.parts;
  const summary = counts({ parts, failed_once: 0, remaining_ms: null });
  return element('li', {}, element('p', {}, element('b', {}, nodeName(node)), element('small', {}, summary)),
    shape('svg', { height: lanes * lanePx, 'aria-hidden': 'true' }, ...bars));
}

/** @param {Api['PartsOverview']} overview */
export function showMachines({ spans, hosts, origin, resolution_ms: resolutionMs }) {
  at('machines').hidden = !spans.length;
  if (!spans.length) return;
  const fromMs = Math.min(...spans.map((span) => span.start_ms));
  const toMs = Math.max(...spans.map((span) => span.end_ms));
  const lengthMs = Math.max(1, toMs - fromMs);
  const scale = { fromMs, lengthMs, slackMs: Math.max(resolutionMs, lengthMs / 50) };
  const busiest = hosts.toSorted((one, other) => other.results - one.results).slice(0, MACHINES_SHOWN);
  const shown = hosts.filter((host) => busiest.includes(host));
  draw(at('machine-rows'), spans, () => shown.map(({ node }) => machineRow(node, spans.filter((span) => span.host === node), scale)));
  const axis = [clock(1000 * (origin + fromMs)), `${runTime(1000 * lengthMs)} in all`, clock(1000 * (origin + toMs))];
  draw(at('machine-axis'), axis, () => axis.map((text) => element('span', {}, text)));
  const notes = [
    shown.length < hosts.length && `the busiest ${shown.length} of ${count(hosts.length)}`,
    spans.some((span) => span.parts > 1) ? 'a bar stands for the parts that ran at about the same time' : 'one bar for each part',
  ];
  say(at('machines-sum'), notes.filter(Boolean).join('; '));
}

// A redraw between pressing and releasing the button would swallow a click.
at('machine-rows').addEventListener('pointerdown', ({ target, pointerType }) => {
  if (target.dataset.part && pointerType === 'mouse') location.hash = partLink(target.dataset.part);
});
