// Map page: one cell for each agent, coloured by its impedance; keyboard navigation between sectors; and details of the selection.

import { arrange, cellAt, clusterAt, index, levelUs, meaning, sectorAt, tally } from './cells.js';
import { read } from './client.js';
import { agentName, nodeName } from './directory.js';
import { isPlain, painter } from './paint.js';
import { poll } from './poll.js';
import { onRoute, route, setQuery } from './router.js';
import { at, count, delay, draw, element, percent, plural, say, some, span } from './text.js';

export const CLASSES = {
  A: 'edge function', B: 'serverless', C: 'server', D: 'accelerator', E: 'board, sensor', F: 'human',
};
const WORDS = {
  works: 'up', slow: 'up, but too slow for machine work', frozen: 'frozen', apart: 'in quarantine', offline: 'offline', silent: 'not yet reported',
};
const LEGEND = [
  ['works', 'up'], ['slow', 'up, but slow'], ['frozen', 'frozen'], ['apart', 'in quarantine'], ['offline', 'offline'], ['silent', 'not yet reported'],
];
/** Sectors are labelled only if there are at most this many. */
const NAMED_SECTORS = 12;
const LABEL_PX = 20;
const WORK_POLL_MS = 5000;
/** Above this canvas size, high-DPI screens are drawn at a pixel ratio of 1 to keep painting cheap. */
const PIXELS_MAX = 1_600_000;

const [stage, canvas, inspector] = [at('stage'), at('cells'), at('inspector')];

let mesh;
let plan;
let paint;
let scale = 1;
/** @type {Api['LiveMesh']} The last message that matches the current layout. */
let live;
/** @type {Api['LiveMesh'] | undefined} */
let newest;
let sums;
let listener = () => {};
let isAsking = false;
let asked = 0;
/** The selected scope, such as `sector:3`, `cluster:3-2` or `agent:17`. Empty if there is no selection. */
let chosen = '';
/** The scope of the agent under the pointer. */
let hovered = '';
/** @type {Api['AgentRow'] | undefined} The registry's row of the selected agent. */
let chosenRow;

/** @param {Api['LiveMesh']} news */
export function show(news) {
  newest = news;
  if (news.layout !== mesh?.version) return catchUp();
  live = news;
  redraw();
}

/** Returns the indexed layout and the message that matches it. Both are undefined at first. */
export const current = () => ({ mesh, live });
/** Returns the number of agents in each state. */
export const totals = () => sums;
/** Sets the function to call after the layout or the cells have changed. */
export const onChange = (call) => { listener = call; };
export const sectors = () => mesh?.sectors.map((sector) => sector.sector) ?? [];

/** Counts a node's agents by state. Returns null before the first message. */
export function statesOn(host) {
  if (!live) return null;
  const own = ({ hosts, from }) => (hosts.includes(host) ? hosts.map((one, nth) => (one === host ? live.cells[from + nth] : '')).join('') : '');
  return tally(mesh.clusters.map(own).join(''));
}

/** Returns the number of agents in a scope. */
export function agentsIn(scope) {
  if (!mesh) return 0;
  const found = scope === 'global' ? { from: 0, to: mesh.agents } : find(scope);
  return found ? found.to - found.from : 0;
}

/** Fetches the layout when its version changes. Throttled for large meshes, whose layout changes with every joining node. */
export async function catchUp() {
  const pause = (mesh?.agents ?? 0) > 3000 ? 5000 : 0;
  if (!newest || newest === live || isAsking || performance.now() < asked + pause) return;
  [isAsking, asked] = [true, performance.now()];
  const layout = await read('/v1/mesh/layout').catch(() => null);
  isAsking = false;
  // On failure or a version mismatch, the next message triggers another fetch.
  if (layout?.version !== newest.layout) return;
  [mesh, live] = [{ ...index(layout), version: layout.version }, newest];
  [plan, paint] = [undefined, undefined];
  arrangeAgain();
  redraw();
}

function arrangeAgain() {
  if (!mesh || !stage.clientWidth) return;
  const width = stage.clientWidth;
  const height = Math.max(260, Math.min(width, innerHeight) * 0.55);
  const dots = devicePixelRatio || 1;
  scale = width * height * dots * dots > PIXELS_MAX ? 1 : dots;
  const label = mesh.sectors.length > 1 && mesh.sectors.length <= NAMED_SECTORS ? LABEL_PX : 0;
  const largest = mesh.agents > 60 ? 34 : 60;
  plan = arrange(mesh, Math.floor(width * scale), Math.floor(height * scale), Math.round(label * scale), Math.round(largest * scale));
  if (!plan) return;
  paint = painter(canvas, mesh, plan, palette());
  canvas.style.width = `${plan.width / scale}px`;
  canvas.style.height = `${plan.height / scale}px`;
  at('legend').classList.toggle('plain', isPlain(plan));
  steps(label);
  if (live) redraw();
}

function redraw() {
  if (route.view === 'map') paint?.(live.cells, (sector) => live.sources[sector] !== 'copy');
  sums = tally(live.cells);
  const others = ['offline', 'apart', 'frozen'].filter((state) => sums[state]).map((state) => `, ${count(sums[state])} ${WORDS[state]}`);
  say(at('mesh-sum'), `${count(sums.works + sums.slow)} of ${plural(mesh.agents, 'agent')} are up${others.join('')}`);
  legend();
  inspect();
  listener();
}

/** Reads the current theme's colours from the style sheet. */
function palette() {
  const probe = element('span', { hidden: '' });
  document.body.append(probe);
  const colour = (name) => {
    probe.style.color = `var(--${name})`;
    return (getComputedStyle(probe).color.match(/[\d.]+/g) ?? []).slice(0, 3).map(Number);
  };
  const ramp = ['speed-0', 'speed-1', 'speed-2', 'speed-3', 'speed-4'].map(colour);
  const flat = Object.fromEntries(['slow', 'frozen', 'apart', 'offline', 'silent'].map((state) => [state, colour(state)]));
  probe.remove();
  return (state, level) => {
    if (state !== 'works') return flat[state];
    if (level === null) return flat.silent;
    // The scale runs from 2 ms to 2 s. Slower agents, such as humans, get the last colour.
    const place = Math.max(0, Math.min(0.9999, (level - 2) / 9)) * (ramp.length - 1);
    const [low, part] = [Math.floor(place), place % 1];
    return ramp[low].map((value, channel) => Math.round(value + (ramp[low + 1][channel] - value) * part));
  };
}

function legend() {
  const shown = LEGEND.filter(([state]) => state === 'works' || sums[state] > 0).map(([state, word]) => [state, word, sums[state]]);
  const isPartly = live.sources.some((source) => source !== 'copy');
  const isUnmeasured = live.cells.includes('-');
  draw(at('legend'), [shown, isPartly, isUnmeasured], () => [
    ...shown.map(([state, word, sum]) =>
      element('li', { 'data-state': state }, element('i', { 'aria-hidden': 'true' }), `${word} `, element('b', {}, count(sum)))),
    isUnmeasured ? element('li', {}, 'Grey: up, not measured yet') : null,
    isPartly ? element('li', {}, 'Pale: totals only, no per-agent data') : null,
    element('li', { class: 'ramp' }, 'Latency: 2 ms', element('i', { 'aria-hidden': 'true' }), '2 s'),
  ]);
}

/** Places a button over each sector. Keyboard users can step through 100 sectors, but not through 30,000 agents. */
function steps(label) {
  stage.querySelectorAll('button').forEach((button) => button.remove());
  if (mesh.sectors.length < 2) return;
  mesh.sectors.forEach(({ sector }, place) => {
    const { x, y } = sectorAt(plan, place);
    const button = element('button', { type: 'button', class: 'sector', 'data-place': place, tabindex: place ? -1 : 0, 'aria-label': `Sector ${sector}` },
      label ? `Sector ${sector}` : '');
    Object.assign(button.style, {
      left: `${x / scale}px`, top: `${y / scale}px`, width: `${plan.sectorWidth / scale}px`, height: `${plan.sectorHeight / scale}px`,
    });
    stage.append(button);
  });
}

/** Looks up a scope and returns its kind, its name and its index range in the cells. */
function find(scope) {
  const [kind, name] = scope.split(':');
  if (kind === 'sector') {
    const sector = mesh.sectors.find((one) => String(one.sector) === name);
    return sector && { kind, ...sector };
  }
  if (kind === 'cluster') {
    const cluster = mesh.clusters.find((one) => one.cluster === name);
    return cluster && { kind, ...cluster };
  }
  for (const cluster of kind === 'agent' ? mesh.clusters : []) {
    const nth = cluster.agents.indexOf(Number(name));
    if (nth >= 0) return { kind, ...cluster, nth, from: cluster.from + nth, to: cluster.from + nth + 1 };
  }
  return undefined;
}

const scopeOfCell = (cell) => {
  const cluster = mesh.clusters.find((one) => cell < one.to);
  return `agent:${cluster.agents[cell - cluster.from]}`;
};

function choose(scope) {
  chosen = scope;
  setQuery('scope', scope);
  inspect();
  loadWorkSoon();
}

/** Fetches the selected agent's jobs or calls. A cell has only its impedance. */
const loadWorkSoon = poll(['map'], () => WORK_POLL_MS, async () => {
  const found = mesh && chosen.startsWith('agent:') && find(chosen);
  if (!found) return;
  [chosenRow] = await read('/v1/mesh/agents', '', `?agent=${found.agents[found.nth]}`);
  inspect();
});

function workRows(agent) {
  if (chosen !== `agent:${agent}` || chosenRow?.agent !== agent || !chosenRow?.load || chosenRow.state === 'offline') return [];
  const { running, queued, wait_ms: waitMs } = chosenRow.load;
  const wait = waitMs >= 1000 ? `, waiting time ${span(waitMs / 1000)}` : '';
  return [[chosenRow.name ? 'calls' : 'jobs', `${count(running)} running, ${count(queued)} queued${wait}`]];
}

/** Shows details of the selection or, if there is none, of the agent under the pointer. */
function inspect() {
  if (!live || !mesh) return;
  const isChosen = Boolean(chosen && find(chosen));
  const scope = isChosen ? chosen : hovered;
  const found = scope && find(scope);
  if (plan) mark(found);
  draw(at('actions'), isChosen && scope, () => (isChosen ? actions(scope) : []));
  if (!found) {
    const hint = `${lacking()}Each cell is an agent, grouped by cluster and sector. Select a cell for details.`;
    draw(inspector, hint, () => element('p', { class: 'hint' }, hint));
    return;
  }
  const rows = found.kind === 'agent' ? agentRows(found) : groupRows(found);
  draw(inspector, rows, () =>
    element('p', {}, ...rows.map(([name, value]) => element('span', {}, element('small', {}, name), element('b', {}, value)))));
}

/** If there are too many sectors to label, lists those with the most unavailable agents. */
function lacking() {
  if (mesh.sectors.length <= NAMED_SECTORS) return '';
  const rows = mesh.sectors.map(({ sector, from, to }) => {
    const { offline, apart, frozen } = tally(live.cells, from, to);
    return { sector, lack: offline + apart + frozen };
  });
  const worst = rows.filter(({ lack }) => lack).sort((one, other) => other.lack - one.lack);
  return worst.length ? `Unavailable: ${some(worst.map(({ sector, lack }) => `${count(lack)} in sector ${sector}`))}. ` : '';
}

function actions(scope) {
  const freeze = element('button', { 'data-order': 'freeze', 'data-scope': scope }, 'Freeze selection…');
  const clear = element('button', { type: 'button', 'aria-label': 'Clear selection' }, 'Close');
  clear.addEventListener('click', () => choose(''));
  return [scope.startsWith('agent:') && element('a', { class: 'button', href: `#/agents/${scope.split(':')[1]}` }, 'Details'), freeze, clear];
}

const node = (number) => (number === null || number === undefined ? 'no known node' : nodeName(number));

function agentRows(found) {
  const { state, level } = meaning(live.cells[found.from]);
  const kind = found.classes[found.nth];
  // For other sectors, this node has only counts, not per-agent states.
  const isKnown = live.sources[found.sector] === 'copy';
  return [
    [agentName(found.agents[found.nth]), isKnown ? WORDS[state] : 'not tracked by this node'],
    ['latency', isKnown && level !== null ? `about ${delay(levelUs(level))}` : 'not measured yet'],
    ...workRows(found.agents[found.nth]),
    [`class ${kind}`, CLASSES[kind]],
    ['runs on', node(found.hosts[found.nth])],
    [`cluster ${found.cluster}`, `led by ${node(live.leads[mesh.clusters.findIndex((one) => one.cluster === found.cluster)])}`],
  ];
}

function groupRows(found) {
  const sums = tally(live.cells, found.from, found.to);
  const agents = found.to - found.from;
  const working = ['agents', `${count(sums.works + sums.slow)} of ${count(agents)} up (${percent(sums.works + sums.slow, agents)})`];
  if (found.kind === 'cluster') {
    return [[`Cluster ${found.cluster}`, `led by ${node(live.leads[mesh.clusters.findIndex((one) => one.cluster === found.cluster)])}`], working];
  }
  const place = mesh.sectors.findIndex((one) => one.sector === found.sector);
  const seen = { copy: 'per agent', summary: 'coordinator summary', nothing: 'none yet' };
  return [[`Sector ${found.sector}`, `coordinated by ${node(live.coordinators[place])}`], working,
    ['clusters', count(found.clusters.length)], ['data', seen[live.sources[place]]]];
}

/** Draws a frame around the selection. */
function mark(found) {
  let frame = stage.querySelector('.mark');
  if (!found || found.kind === 'sector') {
    frame?.remove();
    for (const button of stage.querySelectorAll('button')) {
      const isChosen = found && mesh.sectors[button.dataset.place].sector === found.sector;
      button.toggleAttribute('data-chosen', Boolean(isChosen));
    }
    return;
  }
  stage.querySelectorAll('[data-chosen]').forEach((button) => button.removeAttribute('data-chosen'));
  frame ??= stage.appendChild(element('div', { class: 'mark' }));
  const sector = mesh.clusters.find((one) => one.cluster === found.cluster).sector;
  const inside = mesh.sectors[sector].clusters.findIndex((one) => one.cluster === found.cluster);
  const corner = clusterAt(plan, sector, inside);
  const isAgent = found.kind === 'agent';
  const x = corner.x + (isAgent ? (found.nth % plan.across) * plan.pitch : 0);
  const y = corner.y + (isAgent ? Math.floor(found.nth / plan.across) * plan.pitch : 0);
  const [width, height] = isAgent ? [plan.pitch, plan.pitch] : [plan.across * plan.pitch, plan.down * plan.pitch];
  Object.assign(frame.style, {
    left: `${x / scale - 2}px`, top: `${y / scale - 2}px`, width: `${width / scale + 2}px`, height: `${height / scale + 2}px`,
  });
}

/** Returns the index of the cell under the pointer, or null. */
function pointed(event) {
  if (!mesh || !plan || !live) return null;
  const box = canvas.getBoundingClientRect();
  return cellAt(mesh, plan, (event.clientX - box.left) * scale, (event.clientY - box.top) * scale);
}

stage.addEventListener('pointermove', (event) => {
  const cell = event.pointerType === 'touch' ? null : pointed(event);
  const scope = cell === null ? '' : scopeOfCell(cell);
  if (scope === hovered) return;
  hovered = scope;
  inspect();
});
stage.addEventListener('pointerleave', () => {
  hovered = '';
  inspect();
});
stage.addEventListener('click', (event) => {
  const cell = event.detail > 0 ? pointed(event) : null;
  const place = event.target.dataset?.place;
  const scope = cell !== null ? scopeOfCell(cell) : place !== undefined ? `sector:${mesh.sectors[place].sector}` : '';
  choose(scope === chosen ? '' : scope);
});
stage.addEventListener('keydown', (event) => {
  const place = Number(event.target.dataset?.place);
  const step = { ArrowRight: 1, ArrowLeft: -1, ArrowDown: plan?.columns, ArrowUp: -plan?.columns }[event.key];
  const next = step && stage.querySelector(`button[data-place="${place + step}"]`);
  if (!next) return;
  event.preventDefault();
  event.target.tabIndex = -1;
  next.tabIndex = 0;
  next.focus();
});
onRoute(() => {
  chosen = route.view === 'map' ? route.query.get('scope') ?? '' : '';
  inspect();
});
let knownWidth = 0;
new ResizeObserver(() => {
  // React only to width changes, because the height depends on the content.
  if (stage.clientWidth !== knownWidth) arrangeAgain();
  knownWidth = stage.clientWidth;
}).observe(stage);
matchMedia('(prefers-color-scheme: dark)').addEventListener('change', arrangeAgain);

