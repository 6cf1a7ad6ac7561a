// The agent latency panel.

import { CLASSES } from './mesh.js';
import { at, delay, draw, element, plural, shape } from './text.js';

/** The latency axis runs from one millisecond to one minute. */
const [SHORTEST_US, LONGEST_US] = [1e3, 6e7];

/** @param {Api['LiveMesh']} news */
export function delays({ classes: rows, sources }) {
  const partly = sources.some((source) => source !== 'copy');
  const place = (us) => 100 * Math.max(0, Math.min(1, Math.log(us / SHORTEST_US) / Math.log(LONGEST_US / SHORTEST_US)));
  // Round to two significant digits, which avoids redraws for changes that are too small to see.
  const round = (us) => Number(us.toPrecision(2));
  const shown = rows.map((row) => [row.class, row.agents, round(row.p50_us), round(row.p95_us)]);
  draw(at('delays'), [shown, partly], () => [
    element('ul', { class: 'delays' }, ...shown.map(([kind, agents, p50, p95]) =>
      element('li', { title: `${plural(agents, 'agent')} of class ${kind}: median ${delay(p50)}, 95th percentile ${delay(p95)}` },
        element('b', {}, kind), element('span', {}, CLASSES[kind]),
        shape('svg', { viewBox: '0 0 100 8', preserveAspectRatio: 'none', 'aria-hidden': 'true' },
          shape('rect', { class: 'track', y: 3.4, width: 100, height: 1.2 }),
          shape('rect', { class: 'spread', x: place(p50), y: 1.5, width: Math.max(1, place(p95) - place(p50)), height: 5 }),
          shape('rect', { class: 'median', x: place(p50), y: 0, width: 1.2, height: 8 })),
        element('em', {}, delay(p50))))),
    element('p', { class: 'hint' }, shown.length ? `Time to receive and process a message. The marker is the median, and the shading extends to the 95th percentile.${partly ? ' Covers only the sectors that this node tracks.' : ''}` : 'No measurements yet.'),
  ]);
}
