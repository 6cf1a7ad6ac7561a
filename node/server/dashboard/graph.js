// The graph of a plan's steps. For keyboards and screen readers it is a list box in the order of the source.

import { STEP_HEIGHT, layOut } from './layout.js';
import { block, draw, element, say, shape, some, visible } from './text.js';

/** A large graph scrolls in its own box, and has a search field. */
const LARGE_STEPS_MIN = 25;
const LETTER_WIDTH = 7.3;
/** @type {Record<Api['Hazard'], { mark: string, severity: string, meaning: string }>} */
export const HAZARDS = {
  none: { mark: '', severity: 'none', meaning: 'only computes here or asks you' },
  low: { mark: '△ low', severity: 'wait', meaning: 'spends and shows data to others' },
  medium: { mark: '▲ medium', severity: 'warn', meaning: 'changes files in the folder' },
  high: { mark: '▲▲ high', severity: 'fail', meaning: 'can change anything an agent or tool reaches' },
};

/**
 * What a view adds to a step: a few words, a colour, the finished share from 0 to 1, and a text for the inspector.
 * @typedef {{ text: string, severity?: string, share?: number, detail?: string | null }} Status
 */

const nameOf = (path, parent) => (parent === null ? path : path.slice(parent.length + 1));

function fit(text, width) {
  const [letters, most] = [[...visible(text.slice(0, 200))], Math.floor((width - 20) / LETTER_WIDTH)];
  return letters.length > most ? `${letters.slice(0, most - 1).join('')}…` : letters.join('');
}

/** Draws a step, or the header of a block. A nested `svg` clips wide glyphs. @param {import('./layout.js').Box} box */
function option({ step, x, y, width, inner }) {
  const kind = step.action ?? (inner ? 'block' : 'value');
  const name = nameOf(step.path, step.parent);
  const attributes = { class: 'step', role: 'option', tabindex: -1, 'aria-selected': 'false', 'data-hazard': step.hazard, 'data-implied': step.is_implied };
  return shape('g', { ...attributes, transform: `translate(${x} ${y})` }, shape('title'),
    shape('rect', { class: 'face', width, height: STEP_HEIGHT, rx: 8 }),
    shape('rect', { class: 'share', x: 6, y: STEP_HEIGHT - 5, width: 0, height: 3, rx: 1.5 }),
    shape('svg', { width, height: STEP_HEIGHT },
      shape('text', { class: 'label', x: 10, y: 18 }, fit(name, width)),
      shape('text', { x: 10, y: 34 }, fit(step.is_implied ? `implied ${kind}` : kind, width)),
      shape('text', { class: 'hazard', x: width - 8, y: 50 }, HAZARDS[step.hazard].mark),
      shape('text', { class: 'status', x: 10, y: 50 })));
}

/** @param {Api['StepRow']} step @param {Status} status */
const describe = ({ path, action, line, hazard, needs, is_implied: isImplied }, { text }) => [
  path, action, text, `${hazard === 'none' ? 'no' : hazard} hazard`, `${isImplied ? 'implied by ' : ''}line ${line}`, needs.length && `waits for ${some(needs)}`,
].filter(Boolean).join(', ');

class Graph {
  /** @type {Api['StepRow'][]} */
  #steps = [];
  /** @type {(step: Api['StepRow']) => Status} */
  #statusOf = () => ({ text: '' });
  #layout = layOut([], 0);
  #options = [];
  #chosen = -1;
  #room = 0;
  #search = element('input', { type: 'search', 'aria-label': 'Find a step', placeholder: 'Find a step, hazard or state, and press Enter', autocomplete: 'off' });
  #stage = element('div', { class: 'graph' });
  #linked = shape('path', { class: 'edges linked' });
  #inspector = element('div', { class: 'chosen outputs' });

  constructor(node) {
    const keys = ['low', 'medium', 'high'].map((hazard) => element('li', { 'data-hazard': hazard }, element('b', {}, HAZARDS[hazard].mark), HAZARDS[hazard].meaning));
    const legend = element('ul', { class: 'legend', 'aria-label': 'Legend' }, ...keys, element('li', {}, element('i', { class: 'implied' }), 'implied step'));
    node.append(element('div', { class: 'filters' }, this.#search), this.#stage, this.#inspector, legend);
    new ResizeObserver(() => requestAnimationFrame(() => this.#render())).observe(node);
    this.#stage.addEventListener('focusin', ({ target }) => this.#choose(this.#options.indexOf(target)));
    this.#stage.addEventListener('keydown', (event) => {
      const move = { ArrowDown: 1, ArrowRight: 1, ArrowUp: -1, ArrowLeft: -1, PageDown: 20, PageUp: -20, End: Infinity, Home: -Infinity }[event.key];
      if (!move || event.altKey) return;
      event.preventDefault();
      this.#options[Math.max(0, Math.min(this.#options.length - 1, this.#chosen + move))]?.focus();
    });
    this.#search.addEventListener('keydown', ({ key }) => key === 'Enter' && this.#findNext());
  }

  /**
   * Shows `steps`. Passing the same array again keeps the layout and the selection, and updates only the statuses.
   * @param {Api['StepRow'][]} steps
   * @param {(step: Api['StepRow']) => Status} statusOf
   */
  show(steps, statusOf) {
    if (steps !== this.#steps) [this.#steps, this.#room, this.#chosen, this.#search.value] = [steps, 0, -1, ''];
    this.#statusOf = statusOf;
    this.#search.parentElement.hidden = !this.#stage.classList.toggle('large', steps.length >= LARGE_STEPS_MIN);
    this.#render();
  }

  #render() {
    const room = this.#stage.clientWidth;
    if (!room) return;
    if (room !== this.#room) this.#build(room);
    this.#steps.forEach((step, place) => {
      const [node, status] = [this.#options[place], this.#statusOf(step)];
      const [title, face, share, texts] = node.children;
      say(title, describe(step, status));
      draw(texts.lastChild, status, () => {
        node.dataset.severity = status.severity ?? 'wait';
        share.setAttribute('width', (status.share ?? 0) * (face.getAttribute('width') - 12));
        return fit(status.text, face.getAttribute('width') - 4 * HAZARDS[step.hazard].mark.length);
      });
    });
    this.#inspect();
  }

  #build(room) {
    const hadFocus = this.#stage.contains(document.activeElement);
    const { boxes, edges, width, height } = (this.#layout = layOut(this.#steps, (this.#room = room)));
    const ordered = this.#steps.flatMap((step) => boxes.get(step.path) ?? []);
    const frames = ordered.filter((box) => box.inner).map(({ x, y, width, height }) => shape('rect', { class: 'frame', x, y, width, height, rx: 8 }));
    this.#options = ordered.map(option);
    this.#linked.setAttribute('d', '');
    this.#stage.replaceChildren(shape('svg', { width, height, role: 'listbox', 'aria-label': 'Steps' },
      shape('g', { 'aria-hidden': 'true' }, ...frames, shape('path', { class: 'edges', d: edges.map((edge) => edge.path).join('') }), this.#linked), ...this.#options));
    this.#options[Math.max(0, this.#chosen)]?.setAttribute('tabindex', 0);
    this.#choose(this.#chosen);
    if (hadFocus) this.#options[this.#chosen]?.focus();
  }

  #choose(place) {
    if (place < 0) return;
    for (const other of [Math.max(0, this.#chosen), place]) Object.assign(this.#options[other], { tabIndex: other === place ? 0 : -1, ariaSelected: other === place });
    this.#chosen = place;
    const { path } = this.#steps[place];
    this.#linked.setAttribute('d', this.#layout.edges.filter(({ from, to }) => from === path || to === path).map((edge) => edge.path).join(''));
    this.#inspect();
  }

  #inspect() {
    const step = this.#steps[this.#chosen];
    const status = step && this.#statusOf(step);
    draw(this.#inspector, step ? [step.text, describe(step, status), status.detail] : null, () => (step
      ? [element('p', { class: 'hint' }, describe(step, status)), block(step.text), status.detail && block(status.detail)]
      : element('p', { class: 'hint' }, 'Select a step to see its arguments. The arrow keys move between steps.')));
  }

  #findNext() {
    const text = this.#search.value.trim().toLowerCase();
    // Leave out the steps that a step waits for, so that a name finds its own step.
    const found = this.#steps.flatMap((step, place) => (describe({ ...step, needs: [] }, this.#statusOf(step)).toLowerCase().includes(text) ? [place] : []));
    const place = found.find((place) => place > this.#chosen) ?? found[0];
    if (place === undefined) return draw(this.#inspector, text, () => element('p', { class: 'hint', role: 'status' }, 'No step matches this search.'));
    this.#choose(place);
    this.#options[place].scrollIntoView({ block: 'nearest', inline: 'nearest' });
  }
}

/** Builds an empty graph inside `node`, with its legend and an inspector for the selected step. */
export const graph = (node) => new Graph(node);
