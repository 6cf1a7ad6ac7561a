// Layered graph layout for a plan's steps, from top to bottom. A layer that is too wide wraps, and a block contains its own layers.

export const STEP_HEIGHT = 60;
const STEP_WIDTH = 178;
const [GAP_X, GAP_Y, MARGIN] = [16, 30, 16];
/** An edge that passes more rows than this runs along a margin: the right one if its target collects many results. */
const ROWS_PASSED_MAX = 4;
/** A plan can have 100,000 edges, which no reader can follow. */
const EDGES_MAX = 5000;

/**
 * A step's position in pixels. `inner` is the content of a block.
 * @typedef {{ step: Api['StepRow'], x: number, y: number, width: number, height: number, row: number, inner?: Group }} Box
 * @typedef {{ rows: { boxes: Box[], y: number, height: number }[], width: number, height: number }} Group
 * @typedef {{ from: string, to: string, path: string }} Edge
 */

/**
 * Places `steps` within `room` pixels of width, unless blocks are nested too deeply. Returns the boxes by path, and the edges as SVG paths.
 * @param {Api['StepRow'][]} steps Each step comes after its block and after the steps that it needs.
 */
export function layOut(steps, room) {
  const children = new Map();
  for (const step of steps) children.get(step.parent)?.push(step) ?? children.set(step.parent, [step]);

  /** @returns {Group} */
  function measure(parent, room) {
    const boxes = (children.get(parent) ?? []).map((step) => {
      const inner = children.has(step.path) ? measure(step.path, room - 2 * MARGIN) : undefined;
      return { step, x: 0, y: 0, row: 0, inner, width: inner?.width ?? STEP_WIDTH, height: STEP_HEIGHT + (inner ? inner.height + 2 * MARGIN : 0) };
    });
    return arrange(layers(boxes), room - 2 * MARGIN);
  }

  const [boxes, edges] = [/** @type {Map<string, Box>} */ (new Map()), /** @type {Edge[]} */ ([])];
  /** Makes the positions absolute. @param {Group} group */
  function place(group, left, top) {
    for (const row of group.rows) {
      row.y += top;
      for (const box of row.boxes) {
        boxes.set(box.step.path, Object.assign(box, { x: box.x + left, y: row.y }));
        if (box.inner) place(box.inner, box.x, box.y + STEP_HEIGHT + MARGIN);
        for (const from of box.step.needs) {
          const source = boxes.get(from);
          if (source && edges.length < EDGES_MAX) edges.push({ from, to: box.step.path, path: connect(source, box, group, left) });
        }
      }
    }
  }

  const root = measure(null, room);
  place(root, 0, 4);
  return { boxes, edges, width: root.width, height: root.height + 8 };
}

/** Groups boxes by the longest path that leads to them. Inputs move down to just above their first use. @param {Box[]} boxes */
function layers(boxes) {
  const [depths, firstUse, all] = [new Map(), new Map(), /** @type {Box[][]} */ ([])];
  for (const { step } of boxes) depths.set(step.path, step.needs.reduce((most, need) => Math.max(most, (depths.get(need) ?? -1) + 1), 0));
  for (const box of boxes.toReversed()) {
    const { path, needs, is_implied: isImplied } = box.step;
    const depth = (isImplied || !needs.length) && firstUse.has(path) ? firstUse.get(path) - 1 : depths.get(path);
    for (const need of needs) firstUse.set(need, Math.min(depth, firstUse.get(need) ?? depth));
    (all[depth] ??= []).unshift(box);
  }
  return all.filter(Boolean);
}

/** Breaks layers into centred rows. Sorting each layer by the mean position of its inputs reduces crossings. @param {Box[][]} layers */
function arrange(layers, room) {
  const [rows, middles] = [/** @type {Group['rows']} */ ([]), new Map()];
  const pull = ({ step: { needs } }) => (needs.length ? needs.reduce((sum, need) => sum + (middles.get(need) ?? 0), 0) / needs.length : room);
  let [y, widest] = [0, 0];
  for (const layer of layers) {
    const waiting = layer.map((box) => ({ box, pull: pull(box) })).sort((a, b) => a.pull - b.pull).map(({ box }) => box);
    while (waiting.length) {
      let [length, width] = [1, waiting[0].width];
      while (length < waiting.length && width + GAP_X + waiting[length].width <= room) width += GAP_X + waiting[length++].width;
      const boxes = waiting.splice(0, length);
      boxes.reduce((x, box) => {
        middles.set(Object.assign(box, { x, row: rows.length }).step.path, x + box.width / 2);
        return x + box.width + GAP_X;
      }, -width / 2);
      const height = Math.max(...boxes.map((box) => box.height));
      rows.push({ boxes, y, height });
      [y, widest] = [y + height + GAP_Y, Math.max(widest, width)];
    }
  }
  for (const box of layers.flat()) box.x += widest / 2 + MARGIN;
  return { rows, width: widest + 2 * MARGIN, height: Math.max(0, y - GAP_Y) };
}

/** Returns a path that is vertical within rows and curves between them, so it never passes behind a step. */
function connect(/** @type {Box} */ from, /** @type {Box} */ to, /** @type {Group} */ { rows, width }, left) {
  const [start, end] = [from, to].map((box) => box.x + box.width / 2);
  const bottom = (row) => rows[row].y + rows[row].height;
  let [x, path] = [start, `M${start} ${from.y + from.height}V${bottom(from.row)}`];
  function pass(next, until) {
    path += `c0 ${GAP_Y / 2} ${next - x} ${GAP_Y / 4} ${next - x} ${GAP_Y - 6}V${until}`;
    x = next;
  }
  if (to.row - from.row - 1 > ROWS_PASSED_MAX) pass(left + (to.step.needs.length > 3 ? width - MARGIN / 2 : MARGIN / 2), bottom(to.row - 1));
  else for (let row = from.row + 1; row < to.row; row += 1) pass(gapNear((x + end) / 2, rows[row].boxes), bottom(row));
  pass(end, to.y - 1);
  return `${path}m-4 -5l4 5l4 -5`;
}

/** Returns the position nearest to `x` that is free in a row. @param {Box[]} boxes */
function gapNear(x, boxes) {
  const box = boxes.find((box) => x > box.x - GAP_X / 2 && x < box.x + box.width + GAP_X / 2);
  return !box ? x : x < box.x + box.width / 2 ? box.x - GAP_X / 2 : box.x + box.width + GAP_X / 2;
}
