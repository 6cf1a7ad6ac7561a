// Paged tables that update in place. Only one page of rows is in the DOM, and a refresh replaces only the cells that changed.

import { progressBar } from './progress.js';
import { commandLine, count, draw, element, say } from './text.js';

/**
 * @typedef {{ text: string, href?: string, severity?: string, note?: string | false | null, tags?: (string | false)[], progress?: Api['TaskProgress'] | false }} RichCell
 * @typedef {string | RichCell} Cell
 */

/** Renders a state as a coloured label. */
export const badge = (text, severity) => element('span', { class: 'badge', 'data-severity': severity }, text);

/** Renders an empty state: what is missing, and optionally the command that fixes it. */
export const empty = (text, line = '') => element('div', { class: 'empty' }, element('p', {}, text), line && commandLine(line));

/** Renders a chart's data as a table that only screen readers present. */
export function textTable(caption, heads, rows) {
  return element('div', { class: 'unseen' }, element('table', {}, element('caption', {}, caption),
    element('thead', {}, element('tr', {}, ...heads.map((head) => element('th', { scope: 'col' }, head)))),
    element('tbody', {}, ...rows.map(([name, value]) => element('tr', {}, element('th', { scope: 'row' }, name), element('td', {}, count(value)))))));
}

/** @param {Cell} cell */
function content(cell) {
  const { text, href, severity, note, tags = [], progress } = typeof cell === 'string' ? /** @type {RichCell} */ ({ text: cell }) : cell;
  const main = href ? element('a', { href }, text) : severity ? badge(text, severity) : element('span', {}, text);
  return [main, ...tags.map((tag) => tag && element('span', { class: 'tag' }, tag)), progress && progressBar(progress), note && element('small', {}, note)];
}

/**
 * Builds a table inside `node`. Each column has a heading and optional classes: `number` aligns right, `extra` hides the
 * column on narrow screens, and `money` hides it in a private mesh. Returns the function that shows rows. Its argument `filter`
 * describes the current search; when it changes, the table returns to the first page.
 * @template Row
 * @param {HTMLElement} node
 * @param {{ label: string, columns: string[][], key: (row: Row) => unknown, cells: (row: Row) => Cell[], size?: number }} shape
 * @returns {(rows: Row[], whenEmpty: [string, string?], filter?: string) => void}
 */
export function table(node, { label, columns, key, cells, size = 25 }) {
  const [body, nothing, range] = [element('tbody'), element('div'), element('span')];
  const grid = element('table', { class: 'grid', 'aria-label': label, hidden: '' },
    element('thead', {}, element('tr', {}, ...columns.map(([name, kind]) => element('th', { scope: 'col', class: kind }, name)))), body);
  const [previous, next] = ['Previous', 'Next'].map((name) => element('button', { type: 'button' }, name));
  const pager = element('div', { class: 'pager', hidden: '' }, range, previous, next);
  node.append(grid, nothing, pager);
  let [all, from, filtered, lines] = [/** @type {Row[]} */ ([]), 0, '', new Map()];

  /** `isHeld` keeps the visible rows in their order, so that a link does not move away just before a click. */
  function render(isHeld) {
    const page = all.slice(from, from + size);
    const kept = isHeld ? [...lines.keys()].flatMap((id) => all.find((row) => key(row) === id) ?? []) : [];
    const shown = [...new Set([...kept, ...page])].slice(0, size);
    const before = lines;
    lines = new Map(shown.map((row) => [key(row), before.get(key(row)) ?? element('tr', {}, ...columns.map(([, kind]) => element('td', { class: kind })))]));
    before.forEach((line, id) => lines.has(id) || line.remove());
    shown.forEach((row, place) => {
      const line = lines.get(key(row));
      cells(row).forEach((cell, column) => draw(line.children[column], cell, () => content(cell)));
      if (body.children[place] !== line) body.insertBefore(line, body.children[place] ?? null);
    });
    [grid.hidden, pager.hidden] = [!all.length, all.length <= size && !from];
    [previous.disabled, next.disabled] = [!from, from + size >= all.length];
    say(range, `${count(from + 1)}–${count(from + page.length)} of ${count(all.length)}`);
  }

  for (const [button, step] of [[previous, -size], [next, size]]) {
    button.addEventListener('click', () => {
      from = Math.max(0, from + step);
      render(false);
    });
  }

  return (rows, whenEmpty, filter = '') => {
    const isSame = filter === filtered;
    // On later pages, follow the first visible row when new rows arrive above it.
    const anchor = isSame && from ? key(all[from]) : undefined;
    from = anchor === undefined ? 0 : Math.max(0, rows.findIndex((row) => key(row) === anchor));
    [all, filtered] = [rows, filter];
    draw(nothing, !rows.length && whenEmpty, () => (rows.length ? [] : empty(...whenEmpty)));
    render(isSame && body.matches(':has(a):is(:hover, :focus-within)'));
  };
}
