// Events page: shows how close to T the agents acted in the latest and earlier events.

import { read } from './client.js';
import { CLASSES } from './mesh.js';
import { poll } from './poll.js';
import { onRoute, route } from './router.js';
import { empty, table, textTable } from './table.js';
import { at, clock, count, draw, element, percent, plural, say, shape, short, span } from './text.js';

/**
 * Histogram bin edges, in microseconds. Bins near T have equal widths, so that their heights are comparable. Every edge is also an
 * edge of the node's buckets, so no interpolation is needed.
 */
const FINE = [-50000, -20000, -10000, -8000, -6000, -4000, -2000, 0, 2000, 4000, 6000, 8000, 10000, 20000, 50000];
/** Bin edges for narrow screens. */
const COARSE = [-10000, -5000, 0, 5000, 10000];
const COARSE_BELOW_PX = 760;
const BAND_US = 10000;
const NO_REPORT = 'This node has no report. It keeps those of the last 256 events that it started. Select “Start an event…”, or run:';
const [HEIGHT, FOOT, HEAD] = [170, 26, 20];

/** @type {Api['EventReport'][]} */
let events = [];
/** @type {Api['EventReport'] | undefined} The event that the URL names, if it is no longer in the live stream. */
let older;
let now = 0;

/** @param {Api['EventReport']} event */
export const severity = (event) => (event.on_time >= 0.95 * event.selected && !event.failed ? 'none' : 'warn');
export const last = () => events.find((one) => one.has_summary) ?? events[0];
const current = () => (route.id ? [...events, older].find((one) => one?.event === route.id) : last());

/** @param {Api['EventReport'][]} news */
export function show(news) {
  events = news;
  render();
}

/** Shows the event's age, so that it is not mistaken for the current state. */
export function age(us) {
  now = us;
  const target = current()?.at_us;
  say(at('event-sum'), !target ? '' : target > now ? `T is at ${clock(target)}` : `T was ${span((now - target) / 1e6)} ago`);
}

function render() {
  if (route.view !== 'events') return;
  const event = current();
  age(now);
  say(at('event-title'), route.id ? `Event ${short(route.id)}` : 'Last event');
  at('event-history').hidden = !events.length;
  showList(events, ['']);
  if (!event) {
    draw(at('event-body'), route.id, () => (route.id ? [] : empty(NO_REPORT, 'mesh30k event cascade')));
    return;
  }
  if (!event.is_action) {
    draw(at('event-body'), event.event, () => empty('This event was a question to nodes, so no agent acted. To see the answers, run:', `mesh30k event show ${event.event}`));
  } else if (!event.has_summary) {
    const words = { planned: 'The event is being delivered.', running: 'T has passed; collecting the answers.',
      decided: 'The quorum is decided; the last answers are still coming in.', cancelled: 'The event is being cancelled. An agent that the cancellation does not reach still acts.' };
    draw(at('event-body'), [event.event, event.state], () => element('p', { class: 'hint' }, `${plural(event.selected, 'agent')} selected. ${words[event.state] ?? ''}`));
  } else {
    const width = at('event-body').clientWidth;
    draw(at('event-body'), [event, width], () => [headline(event), histogram(event, width), classes(event), ...misses(event)]);
  }
}

/** @param {Api['EventReport']} event */
function headline(event) {
  const absent = event.transit - event.no_answer;
  const rest = [
    event.state === 'cancelled' && 'The event was cancelled',
    event.prepared_at_cancel !== null && `only ${count(event.prepared_at_cancel)} ready, with a minimum of ${count(event.minimum)}`,
    event.emulated && plural(event.emulated, 'emulated agent'),
    event.late && `${count(event.late)} late`,
    event.failed && `${count(event.failed)} started and then failed`,
    event.conflict && `${count(event.conflict)} in conflict`,
    absent && `${count(absent)} did not act`,
    event.no_answer && `${count(event.no_answer)} sent no report, and may or may not have acted`,
    event.hedged && `${plural(event.hedged, 'standby', 'standbys')} used for slow agents`,
  ].filter(Boolean).join('; ');
  return element('p', { class: 'headline', 'data-severity': severity(event) },
    element('b', {}, percent(event.on_time, event.selected)),
    element('span', {}, `${count(event.on_time)} of ${plural(event.selected, 'agent')} ${event.switches_context ? 'switched context' : 'acted'} within 10 ms of T.`,
      element('small', {}, rest && `${rest}. `, milestones(event), 'Each host measured the times on its own clock. A busy host may notice a program’s start some milliseconds late.')));
}

/**
 * Says how long after dispatch the node knew that 95 % of the agents were ready, and had acted.
 * @param {Api['EventReport']} event
 */
function milestones({ ready_after_us: ready, acted_after_us: acted }) {
  if (ready === null) return '';
  const ms = (us) => `${count(Math.round(us / 1000))} ms`;
  return `95 % were ready after ${ms(ready)}${acted === null ? '' : `, and had acted after ${ms(acted)}`}. `;
}

/**
 * Names the first agents that did not act, or failed.
 * @param {Api['EventReport']} event
 */
function misses(event) {
  const lines = event.misses.map(({ agent, name, member, host, miss }) => {
    const who = `${name ?? `agent ${agent}`} on ${member ?? `node ${host}`}`;
    return element('p', { class: 'hint' }, [who, miss?.reason.replaceAll('_', ' '), miss?.text].filter(Boolean).join(': '));
  });
  const more = event.selected - event.acted + event.failed - lines.length;
  return more > 0 ? [...lines, empty(`To see ${count(more)} more, run:`, `mesh30k event show ${event.event}`)] : lines;
}

/**
 * Counts the releases in each bin. The first and last bins are unbounded.
 * @param {Api['ReleaseErrorRow'][]} errors
 */
function bins(errors, edges) {
  const sums = new Array(edges.length + 1).fill(0);
  for (const { from_us: from, to_us: to, count: number } of errors) {
    const middle = from === null ? -Infinity : to === null ? Infinity : (from + to) / 2;
    sums[edges.filter((edge) => edge <= middle).length] += number;
  }
  return sums;
}

const edge = (us) => `${us > 0 ? '+' : us < 0 ? '−' : ''}${Math.abs(us) / 1000}`;

function range(edges, place) {
  if (place === 0) return `more than ${-edges[0] / 1000} ms early`;
  if (place === edges.length) return `more than ${edges.at(-1) / 1000} ms late`;
  return `${edge(edges[place - 1])} to ${edge(edges[place])} ms`;
}

/** @param {Api['EventReport']} event */
function histogram(event, width) {
  const edges = width < COARSE_BELOW_PX ? COARSE : FINE;
  const known = bins(event.errors, edges);
  const sums = [...known, event.selected - known.reduce((sum, one) => sum + one, 0)];
  const most = Math.max(1, ...sums);
  const gap = width / 30;
  const step = (width - gap) / sums.length;
  const floor = HEIGHT - FOOT;
  const left = (place) => place * step + (place === sums.length - 1 ? gap : 0);
  const isIn = (place) => place > 0 && place < edges.length && edges[place - 1] >= -BAND_US && edges[place] <= BAND_US;
  const first = sums.findIndex((_, place) => isIn(place));
  const final = sums.findLastIndex((_, place) => isIn(place));
  const drawing = shape('svg', { viewBox: `0 0 ${width} ${HEIGHT}`, class: 'histogram', 'aria-hidden': 'true' },
    shape('rect', { class: 'band', x: left(first), y: 0, width: left(final + 1) - left(first), height: floor, rx: 4 }),
    shape('line', { class: 'floor', x1: 0, x2: left(sums.length - 1) - gap + 4, y1: floor, y2: floor }),
    shape('line', { class: 'floor', x1: left(sums.length - 1), x2: width, y1: floor, y2: floor }));
  sums.forEach((sum, place) => {
    const height = sum ? Math.max(2.5, ((floor - HEAD) * sum) / most) : 0;
    const middle = left(place) + step / 2;
    const kind = place === sums.length - 1 ? 'never' : isIn(place) ? 'in' : 'out';
    if (sum) {
      drawing.append(
        shape('rect', { class: `bar-${kind}`, x: left(place) + 2, y: floor - height, width: step - 4, height, rx: 2.5 }),
        shape('text', { class: 'value', x: middle, y: floor - height - 5 }, count(sum)));
    }
  });
  edges.forEach((us, place) => {
    const isT = us === 0;
    drawing.append(shape('text', { class: isT ? 'tick t' : 'tick', x: left(place + 1), y: HEIGHT - 8 }, isT ? 'T' : `${edge(us)}${Math.abs(us) === BAND_US ? ' ms' : ''}`));
    if (isT) drawing.append(shape('line', { class: 't', x1: left(place + 1), x2: left(place + 1), y1: 0, y2: floor }));
  });
  const word = (x, text) => drawing.append(shape('text', { class: 'tick', x, y: HEIGHT - 8 }, text));
  word(left(sums.length - 1) + step / 2, 'no time');
  if (edges === FINE) {
    word(step * 0.3, 'early');
    word(left(edges.length) + step * 0.7, 'late');
  }
  const rows = sums.map((sum, place) => [place === sums.length - 1 ? 'no start time reported' : range(edges, place), sum]).filter(([, sum]) => sum);
  return element('figure', {}, drawing, textTable('Start times relative to T', ['relative to T', 'agents'], rows));
}

/** @param {Api['EventReport']} event */
function classes(event) {
  return element('ul', { class: 'classes' }, element('li', {}, element('span', {}, 'Ready by T and acted, by class')), ...event.classes.map((row) => {
    const inTime = row.ready - row.late;
    const meter = shape('svg', { viewBox: '0 0 100 5', preserveAspectRatio: 'none', 'aria-hidden': 'true' },
      shape('rect', { class: 'track', width: 100, height: 5 }),
      shape('rect', { class: 'bar-out', width: (100 * row.ready) / row.enrolled, height: 5 }),
      shape('rect', { class: 'bar-in', width: (100 * inTime) / row.enrolled, height: 5 }));
    return element('li', { title: `${CLASSES[row.class]}: ${count(inTime)} of ${count(row.enrolled)} ready by T and acted, ${count(row.late)} late` },
      element('b', {}, row.class), meter, element('span', {}, percent(inTime, row.enrolled)));
  }));
}

const showList = table(at('event-list'), {
  label: 'Recent events',
  columns: [['T'], ['State'], ['Agents', 'number extra'], ['Failed', 'number extra'], ['Within 10 ms', 'number']],
  key: (/** @type {Api['EventReport']} */ row) => row.event,
  cells: (row) => [
    { text: clock(row.at_us), href: `#/events/${row.event}`, tags: [row === current() && 'shown'] },
    { text: row.state, severity: row.state === 'complete' ? severity(row) : 'wait' },
    { text: count(row.selected), note: row.emulated > 0 && `${count(row.emulated)} emulated` }, row.has_summary ? count(row.failed) : '–',
    row.state === 'complete' ? percent(row.on_time, row.selected) : '–',
  ],
});

new ResizeObserver(() => requestAnimationFrame(render)).observe(at('event-body'));
onRoute(render);
poll(['events'], () => 10000, async () => {
  if (route.id && !events.some((one) => one.event === route.id)) older = await read('/v1/events/{id}', route.id);
  render();
});
