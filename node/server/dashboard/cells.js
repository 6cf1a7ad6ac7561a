// Geometry of the cell map and decoding of cell characters. Drawing is in paint.js.

/** One character per agent. Letters encode latency (upper case: active, lower case: degraded). A dash is active but unmeasured. */
const STATES = { '.': 'silent', '!': 'offline', '?': 'apart', '*': 'frozen', '-': 'works' };

/** Decodes a cell's state and latency level. Level 0 is below one millisecond, and each further level doubles the limit. */
export function meaning(character) {
  const state = STATES[character];
  if (state) return { state, level: null };
  const code = character.charCodeAt(0);
  return code >= 97 ? { state: 'slow', level: code - 97 } : { state: 'works', level: code - 65 };
}

/** Returns the approximate latency of a level, in microseconds. */
export const levelUs = (level) => 750 * 2 ** level;

/** Counts the agents in each state. */
export function tally(cells, from = 0, to = cells.length) {
  const seen = new Uint32Array(128);
  for (let at = from; at < to; at += 1) seen[cells.charCodeAt(at) & 127] += 1;
  const sums = { works: 0, slow: 0, frozen: 0, apart: 0, offline: 0, silent: 0 };
  seen.forEach((sum, code) => {
    if (sum) sums[meaning(String.fromCharCode(code)).state] += sum;
  });
  return sums;
}

/**
 * Lists every cluster and sector with the index range of its agents in the cell string.
 * @param {Api['MeshLayout']} layout
 */
export function index(layout) {
  const clusters = [];
  const sectors = [];
  let at = 0;
  for (const { sector, clusters: members } of layout.sectors) {
    const first = clusters.length;
    const from = at;
    for (const { cluster, agents, classes, hosts } of members) {
      clusters.push({ cluster, sector: sectors.length, agents, classes, hosts, from: at, to: at + agents.length });
      at += agents.length;
    }
    sectors.push({ sector, from, to: at, clusters: clusters.slice(first) });
  }
  return { sectors, clusters, agents: at };
}

/**
 * Lays out the mesh in `width` by at most `height` pixels, using the largest cells that fit. An agent is a cell, a cluster is a
 * block of cells, and a sector is a block of clusters. `label` is the height of a sector's label, or 0.
 */
export function arrange(mesh, width, height, label, pitchMax) {
  const largest = Math.max(1, ...mesh.clusters.map((cluster) => cluster.agents.length));
  const most = Math.max(1, ...mesh.sectors.map((sector) => sector.clusters.length));
  const across = mesh.clusters.length === 1 ? Math.min(largest, 15) : Math.ceil(Math.sqrt(largest * 1.2));
  const down = Math.ceil(largest / across);
  const at = (pitch, limit) => fit({ pitch, across, down, most, sectors: mesh.sectors.length, width, height: limit, label });
  let first;
  let best;
  // Prefer slightly smaller cells if they waste less space.
  for (let pitch = pitchMax; pitch >= Math.max(2, (first?.pitch ?? 0) * 0.75); pitch -= 1) {
    const found = at(pitch, height);
    first ??= found;
    if (!found) continue;
    const waste = found.gaps ? Infinity : found.height / pitch ** 2;
    if (!best || waste < best.waste) best = { ...found, waste };
  }
  // If nothing fits on this screen, use the smallest cells and let the height grow.
  const plan = best ?? at(2, Infinity);
  if (!plan) return undefined;
  // Distribute the remaining width between the sectors, up to a limit.
  const more = plan.columns > 1 ? Math.min(2 * plan.street, Math.floor((width - plan.width) / (plan.columns - 1))) : 0;
  return { ...plan, street: plan.street + more, width: plan.width + more * (plan.columns - 1), height: plan.height + more * (plan.lines - 1) };
}

function fit({ pitch, across, down, most, sectors, width, height, label }) {
  const alley = Math.max(1, Math.round(pitch * 0.45));
  const street = Math.max(4, Math.round(pitch * 1.1));
  let best;
  for (let abreast = 1; abreast <= most; abreast += 1) {
    const rows = Math.ceil(most / abreast);
    const sectorWidth = abreast * across * pitch + (abreast - 1) * alley;
    const sectorHeight = rows * down * pitch + (rows - 1) * alley + label;
    const room = Math.floor((width + street) / (sectorWidth + street));
    if (room < 1) continue;
    // Balance the rows, because a short last row looks as if sectors were missing.
    const lines = Math.max(1, Math.ceil(sectors / room));
    const columns = Math.max(1, Math.ceil(sectors / lines));
    const total = lines * sectorHeight + (lines - 1) * street;
    const gaps = rows * abreast - most;
    if (total <= height && (!best || gaps < best.gaps || (gaps === best.gaps && total < best.height))) {
      const used = Math.min(sectors, columns) * (sectorWidth + street) - street;
      best = { pitch, alley, street, across, down, abreast, columns, lines, sectorWidth, sectorHeight, label, width: used, height: total, gaps };
    }
  }
  return best;
}

/** Returns the top left corner of the sector at the given index. */
export function sectorAt(plan, place) {
  return {
    x: (place % plan.columns) * (plan.sectorWidth + plan.street),
    y: Math.floor(place / plan.columns) * (plan.sectorHeight + plan.street),
  };
}

/** Returns the top left corner of a cluster, given the sector's index and the cluster's index within it. */
export function clusterAt(plan, sectorPlace, place) {
  const { x, y } = sectorAt(plan, sectorPlace);
  return {
    x: x + (place % plan.abreast) * (plan.across * plan.pitch + plan.alley),
    y: y + plan.label + Math.floor(place / plan.abreast) * (plan.down * plan.pitch + plan.alley),
  };
}

/** Returns the index of the cell at a point, or null. */
export function cellAt(mesh, plan, x, y) {
  const column = Math.floor(x / (plan.sectorWidth + plan.street));
  const line = Math.floor(y / (plan.sectorHeight + plan.street));
  const sector = column < plan.columns ? mesh.sectors[line * plan.columns + column] : null;
  if (!sector) return null;
  const inX = x - column * (plan.sectorWidth + plan.street);
  const inY = y - line * (plan.sectorHeight + plan.street) - plan.label;
  const blockX = plan.across * plan.pitch + plan.alley;
  const blockY = plan.down * plan.pitch + plan.alley;
  if (inX < 0 || inY < 0 || inX >= plan.sectorWidth) return null;
  const cluster = sector.clusters[Math.floor(inY / blockY) * plan.abreast + Math.floor(inX / blockX)];
  const cellX = Math.floor((inX % blockX) / plan.pitch);
  const cellY = Math.floor((inY % blockY) / plan.pitch);
  if (!cluster || cellX >= plan.across || cellY >= plan.down) return null;
  const at = cluster.from + cellY * plan.across + cellX;
  return at < cluster.to ? at : null;
}
