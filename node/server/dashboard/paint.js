// Rasterises the cells, using one mask per shape and one colour per character. The whole mesh is a single image, so drawing
// 30,000 cells takes one canvas call.

import { clusterAt, meaning } from './cells.js';

const SHAPES = ['full', 'half', 'ring', 'cross', 'stripes', 'dot'];
const SHAPE_OF = { works: 0, slow: 1, offline: 2, apart: 3, frozen: 4, silent: 5 };
/** Anti-aliasing samples per pixel, along each axis. */
const SAMPLES = 4;

/** Returns true if a shape covers a point of the unit square. */
function covers(name, x, y, edge) {
  const corner = 0.24;
  const dx = Math.max(corner - x, x - 1 + corner, 0);
  const dy = Math.max(corner - y, y - 1 + corner, 0);
  if (dx * dx + dy * dy > corner * corner) return false;
  switch (name) {
    case 'half': return y > 0.46 || y < 0.16;
    case 'ring': return x < edge || y < edge || x > 1 - edge || y > 1 - edge;
    case 'cross': return Math.abs(x - y) < 0.17 || Math.abs(x + y - 1) < 0.17;
    case 'stripes': return (x + y) % 0.5 < 0.29;
    case 'dot': return (x - 0.5) ** 2 + (y - 0.5) ** 2 < 0.03;
    default: return true;
  }
}

const cellSize = ({ pitch }) => pitch - (pitch < 4 ? 0 : Math.max(1, Math.round(pitch * 0.14)));
/** Returns true if the cells are too small for patterns. States are then shown by colour, legend and text only. */
export const isPlain = (plan) => cellSize(plan) < 5;

/** Returns an alpha mask (0 to 255 per pixel) for each shape. */
function masks(size, isTiny) {
  return SHAPES.map((name) => {
    const mask = new Uint8Array(size * size);
    for (let at = 0; at < mask.length; at += 1) {
      let hits = 0;
      for (let sample = 0; sample < SAMPLES * SAMPLES; sample += 1) {
        const x = ((at % size) + ((sample % SAMPLES) + 0.5) / SAMPLES) / size;
        const y = (Math.floor(at / size) + (Math.floor(sample / SAMPLES) + 0.5) / SAMPLES) / size;
        hits += isTiny || covers(name, x, y, Math.max(0.16, 1.2 / size)) ? 1 : 0;
      }
      mask[at] = Math.round((255 * hits) / SAMPLES ** 2) * (isTiny && name === 'dot' ? 0.35 : 1);
    }
    return mask;
  });
}

/** Creates a paint function for one layout. `palette` returns the colour of a state and level as [red, green, blue]. */
export function painter(canvas, mesh, plan, palette) {
  const [width, height] = [Math.max(1, plan.width), Math.max(1, plan.height)];
  canvas.width = width;
  canvas.height = height;
  const context = canvas.getContext('2d');
  const image = context.createImageData(width, height);
  const pixels = new Uint32Array(image.data.buffer);
  const size = cellSize(plan);
  const shapes = masks(size, isPlain(plan));
  const corners = mesh.sectors.flatMap((sector, place) => sector.clusters.map((_, inside) => clusterAt(plan, place, inside)));
  const stamps = new Map();
  let before = { cells: '', key: '' };

  /** Returns the pixels of a cell. `isFaint` marks agents for which only counts are known. */
  function stamp(code, isFaint) {
    const key = code * 2 + (isFaint ? 1 : 0);
    let known = stamps.get(key);
    if (!known) {
      const { state, level } = meaning(String.fromCharCode(code));
      const [red, green, blue] = palette(state, level);
      known = Uint32Array.from(shapes[SHAPE_OF[state]], (cover) => ((cover * (isFaint ? 0.5 : 1)) << 24) | (blue << 16) | (green << 8) | red);
      stamps.set(key, known);
    }
    return known;
  }

  /** `isFaint` returns true for sectors for which only a summary is known. */
  return function paint(cells, isFaint) {
    const faint = mesh.sectors.map((_, place) => isFaint(place));
    const key = faint.join();
    // Repaint only the cells that changed.
    const isSame = key === before.key;
    mesh.clusters.forEach((cluster, place) => {
      const { x, y } = corners[place];
      for (let at = cluster.from; at < cluster.to; at += 1) {
        const code = cells.charCodeAt(at) & 127;
        if (isSame && code === (before.cells.charCodeAt(at) & 127)) continue;
        const pixel = stamp(code, faint[cluster.sector]);
        const nth = at - cluster.from;
        let to = (y + Math.floor(nth / plan.across) * plan.pitch) * width + x + (nth % plan.across) * plan.pitch;
        for (let row = 0, from = 0; row < size; row += 1, to += width) {
          for (let column = 0; column < size; column += 1, from += 1) pixels[to + column] = pixel[from];
        }
      }
    });
    before = { cells, key };
    context.putImageData(image, 0, 0);
  };
}
