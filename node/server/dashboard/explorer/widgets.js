// What the explorer's pages are built from. Widgets have no listeners and no state, so `patch` can update a page in place.
// Only ids become links. Names, memos and titles stay text.

import { count, element, exactAmount, span } from '../text.js';

/** The number of rows on a page of a list. */
export const PAGE_ROWS = 25;

/**
 * Names that the viewer knows, such as those of members and keys. The dashboard replaces these functions.
 * @type {{ node: (node: number) => string, account: (account: string) => string | undefined }}
 */
export const knownNames = { node: (node) => `node ${node}`, account: () => undefined };

/**
 * Gives `parent` these children. It keeps the nodes that it can, and with them the focus and the selection.
 * @param {Element} parent @param {Child[]} children
 */
export function patch(parent, children) {
  /** @type {Node[]} */
  const wanted = [...element('div', {}, ...children).childNodes];
  wanted.forEach((node, place) => {
    const old = parent.childNodes[place];
    if (!old) parent.append(node);
    else if (old.nodeName !== node.nodeName) old.replaceWith(node);
    else if (!old.isEqualNode(node)) update(old, node);
  });
  while (parent.childNodes.length > wanted.length) parent.lastChild?.remove();
}

/** @param {Node} old @param {Node} node */
function update(old, node) {
  if (!(old instanceof Element && node instanceof Element)) {
    old.nodeValue = node.nodeValue;
    return;
  }
  for (const name of old.getAttributeNames()) if (!node.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of node.attributes) old.setAttribute(name, value);
  patch(old, [...node.childNodes]);
}

/** @param {string} href @param {string} text @returns {HTMLElement} */
export const link = (href, text) => element('a', { href }, text);
/** @param {Child[]} children @returns {HTMLElement} */
export const line = (...children) => element('span', {}, ...children);
/** @param {Child[]} children @returns {HTMLElement} */
export const note = (...children) => element('small', {}, ...children);
/** @param {Child[]} children @returns {HTMLElement} */
export const hint = (...children) => element('p', { class: 'hint' }, ...children);
/** @param {string} severity @param {Child[]} children @returns {HTMLElement} */
export const callout = (severity, ...children) => element('p', { class: 'callout', 'data-severity': severity }, ...children);
/** Shows a whole id, which one click selects. @param {string} id @returns {HTMLElement} */
export const wholeId = (id) => element('span', { class: 'id whole' }, id);
/** Shows a user's words. Their direction cannot reorder the text around them. @param {string} text @returns {HTMLElement} */
export const quoted = (text) => element('bdi', { class: 'quoted' }, text);
/** @param {string} text */
export const capital = (text) => text.charAt(0).toUpperCase() + text.slice(1);

/** @param {string} account */
export const shortAccount = (account) => `${account.slice(0, 10)}…${account.slice(-5)}`;

/** @param {string} account @param {{ isWhole?: boolean }} [options] @returns {HTMLElement} */
export function accountLink(account, { isWhole = false } = {}) {
  const name = knownNames.account(account);
  return element('a', { href: `#account/${account}`, class: name ? null : 'id', title: account }, name ?? (isWhole ? account : shortAccount(account)));
}

/** @param {number} height */
export const blockLink = (height) => link(`#block/${height}`, count(height));

/**
 * Links a node by its id, with its published name beside it. Anyone can publish any name.
 * @param {{ node: number, name?: string | null }} entry @param {'node' | 'validator'} [kind]
 */
export const nodeLink = ({ node, name }, kind = 'node') => line(link(`#${kind}/${node}`, knownNames.node(node)), name && ' ', name && quoted(name));

/**
 * Shows an exact amount. The style sheet spaces its digits, so a copy is still a number that commands accept.
 * @param {Integer} uftns @param {{ unit?: string, isChange?: boolean }} [options] @returns {HTMLElement}
 */
export function money(uftns, { unit = ' FTNS', isChange = false } = {}) {
  const [whole, fraction] = exactAmount(uftns).split('.');
  const groups = whole.split(/(?<=\d)(?=(?:\d{3})+$)/).map((digits) => element('i', {}, digits));
  const isGain = isChange && uftns > 0;
  return element('span', { class: isGain ? 'amount gain' : 'amount' }, isGain && '+', ...groups, `.${fraction}${unit}`);
}

const MOMENT = new Intl.DateTimeFormat('en-GB', { dateStyle: 'medium', timeStyle: 'long' });
const DAY = new Intl.DateTimeFormat('en-GB', { dateStyle: 'medium' });
/** @param {number} ms */
export const day = (ms) => DAY.format(ms);
/** @param {number} ms @param {number} now */
export const fromNow = (ms, now) => (ms > now + 1000 ? `in ${span((ms - now) / 1000)}` : `${span((now - ms) / 1000)} ago`);
/** Shows a time in the viewer's zone, and its distance from `now`. @param {number} ms @param {number} [now] */
export const moment = (ms, now) => line(MOMENT.format(ms), now !== undefined && note(` ${fromNow(ms, now)}`));

/**
 * @param {string} title @param {Child[]} body @param {Child} [aside] Stands at the end of the heading's line.
 * @returns {HTMLElement}
 */
export const panel = (title, body, aside) => element('section', { class: 'panel', 'aria-label': title },
  element('div', { class: 'head' }, element('h2', {}, title), aside && element('div', { class: 'actions' }, aside)), ...body);

/** Puts two stacks of panels side by side, if there is room. @param {Child[]} left @param {Child[]} right @returns {HTMLElement} */
export const halves = (left, right) => element('div', { class: 'halves' }, ...[left, right].map((stack) => element('div', { class: 'wide' }, ...stack)));

/** Lists names and values, and skips the empty values. @param {[string, Child][]} rows @returns {HTMLElement} */
export const fields = (rows) => element('dl', { class: 'fields-list' },
  ...rows.filter(([, value]) => value).map(([name, value]) => element('div', {}, element('dt', {}, name), element('dd', {}, value))));

/** Shows large figures. Each has a name, a value and a note. @param {[string, Child, Child?][]} rows @returns {HTMLElement} */
export const figures = (rows) => element('dl', { class: 'tiles' },
  ...rows.map(([name, value, text]) => element('div', {}, element('dt', {}, name), element('dd', {}, element('b', {}, value), text && note(text)))));

/**
 * Shows one page of a list. A column is a heading and its classes, as in table.js.
 * @param {string} label @param {string[][]} columns @param {(Child | Child[])[][]} rows @returns {HTMLElement}
 */
export const grid = (label, columns, rows) => element('table', { class: 'grid', 'aria-label': label },
  element('thead', {}, element('tr', {}, ...columns.map(([name, kind]) => element('th', { scope: 'col', class: kind }, name)))),
  element('tbody', {}, ...rows.map((cells) => element('tr', {}, ...cells.map((cell, column) => element('td', { class: columns[column][1] }, ...[cell].flat()))))));

/**
 * Links the first and the next page of a list. Each page has its own link, so the browser's Back button leads to the previous one.
 * @param {Place} place
 * @param {string} cursor The name of the query parameter.
 * @param {string | number | null | undefined} next Its value on the next page.
 * @param {[string, string]} [labels]
 * @returns {Child}
 */
export function pager({ kind, id, query }, cursor, next, [firstLabel, nextLabel] = ['First page', 'Next']) {
  const first = `#${kind}${id && `/${id}`}`;
  const hasNext = next !== null && next !== undefined;
  return (hasNext || query.has(cursor)) && element('div', { class: 'pager' },
    query.has(cursor) && element('a', { class: 'button', href: first }, firstLabel),
    hasNext && element('a', { class: 'button', href: `${first}?${cursor}=${encodeURIComponent(next)}` }, nextLabel));
}

/**
 * Says that the node lacks old blocks, if it does.
 * @param {number} completeFrom @param {string} consequence @returns {Child}
 */
export const prunedNotice = (completeFrom, consequence) => completeFrom > 1
  && callout('warn', `This node has pruned the blocks before ${count(completeFrom)}, or never downloaded them. ${consequence}`);
