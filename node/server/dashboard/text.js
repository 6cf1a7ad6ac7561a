// Formatting and DOM helpers. To prevent XSS, untrusted text is only inserted as text nodes; the dashboard never parses HTML.

/** Control, bidirectional, zero-width and tag characters. A proposal title could use them to disguise the text next to it. */
const STEERING = /[\p{Cc}\u00ad\u061c\u180e\u200b\u200e\u200f\u2028-\u202e\u2060-\u2069\ufeff\u{e0000}-\u{e007f}]/gu;
/** Replaces those characters with JSON escapes. */
export const visible = (text) => text.replace(STEERING, (letter) => letter.replace(/[^]/g, (unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, '0')}`));

/** @returns {any} */
export const at = (id) => document.getElementById(id);

/** Creates an HTML element with attributes and children. Strings become text nodes. */
export function element(tag, attributes = {}, ...children) {
  return fill(document.createElement(tag), attributes, children);
}

/** Like `element`, but for SVG. */
export function shape(tag, attributes = {}, ...children) {
  return fill(document.createElementNS('http://www.w3.org/2000/svg', tag), attributes, children);
}

function fill(node, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== null && value !== undefined && value !== false) node.setAttribute(name, value);
  }
  node.append(...children.filter(Boolean).map((child) => (typeof child === 'string' ? visible(child) : child)));
  return node;
}

/** Sets an element's text only if it changed, which avoids repaints and repeated screen reader announcements. */
export function say(node, text) {
  const shown = visible(text);
  if (node.textContent !== shown) node.textContent = shown;
}

/** Replaces an element's children, but only if `key` (the data that they are built from) has changed. */
export function draw(node, key, make) {
  const text = JSON.stringify(key) ?? '';
  if (node.drawnFrom === text) return;
  node.drawnFrom = text;
  node.replaceChildren(...[make()].flat().filter(Boolean));
}

/** Makes untrusted text visible, but keeps its line breaks and tabs. */
export const blockText = (text) => text.replaceAll('\r\n', '\n').replace(/[^\n\t]+/g, visible);

/** Renders untrusted text with its line breaks and tabs, in a box that scrolls. */
export function block(text) {
  const box = element('pre', { class: 'block', tabindex: 0 });
  box.textContent = blockText(text);
  return box;
}

const NOTICE_MS = 8000;
let noticeTimer = 0;

/** Shows a message at the bottom of the window for a few seconds. */
export function notice(text, severity) {
  at('notice').dataset.severity = severity;
  say(at('notice'), text);
  clearTimeout(noticeTimer);
  noticeTimer = setTimeout(() => say(at('notice'), ''), NOTICE_MS);
}

/** Renders name and value pairs as a description list, skipping empty values. A value may be a link: `{ text, href }`. */
export function facts(node, rows) {
  const shown = rows.filter(([, value]) => value !== null && value !== undefined && value !== '');
  draw(node, shown.map(([name]) => name), () => shown.flatMap(([name]) => [element('dt', {}, name), element('dd')]));
  // Replace only the values that changed, so that the others keep their focus and selection.
  shown.forEach(([, value], place) => draw(node.children[2 * place + 1], value,
    () => element(value.href ? 'a' : 'span', { href: value.href }, String(value.text ?? value))));
}

/** Renders metrics as tiles. Each row has a name, a value and a unit. */
export function tiles(node, rows) {
  draw(node, rows, () => rows.map(([name, value, unit]) =>
    element('div', {}, element('dt', {}, name), element('dd', {}, element('b', {}, value), ` ${unit}`))));
}

/** Creates a number formatter. Reuse it: constructing one costs more than drawing a panel. */
function format(options) {
  const { format: write } = new Intl.NumberFormat('en', options);
  return (number) => write(number).replaceAll(',', '\u202f');
}

export const count = format({ maximumFractionDigits: 0 });
export const rough = format({ maximumSignificantDigits: 3 });
const cents = format({ minimumFractionDigits: 2, maximumFractionDigits: 2 });

export const sentence = (text) => text && `${text[0].toUpperCase()}${text.slice(1).replace(/\.$/, '')}.`;
/** Abbreviates an id, as the CLI does. */
export const short = (id) => id.slice(0, 8);
export const scopeName = (scope) => (scope === 'global' ? 'everything' : scope.replace(':', ' '));

const COUNTRIES = new Intl.DisplayNames('en', { type: 'region' });
/** Returns the name of the country with a two-letter code. */
export const country = (code) => (/^[A-Z]{2}$/.test(code) && code !== 'ZZ' ? COUNTRIES.of(code) ?? code : 'unknown');

/** Lists the first three items and counts the rest. */
export const some = (all) => all.slice(0, 3).join(', ') + (all.length > 3 ? ` and ${all.length - 3} more` : '');

export const plural = (number, one, many = `${one}s`) => `${count(number)} ${number === 1 ? one : many}`;

/** Formats a share as a percentage. Rounds down, so that a near miss never appears to meet a threshold. */
export function percent(part, whole) {
  if (!whole) return '–';
  const value = (100 * part) / whole;
  if (part === whole || !part) return part ? '100 %' : '0 %';
  if (value < 0.1) return '< 0.1 %';
  return `${value < 10 || value >= 99 ? (Math.floor((1000 * part) / whole) / 10).toFixed(1) : Math.floor(value)} %`;
}

/** Formats a delay given in microseconds, choosing a readable unit. */
export function delay(us) {
  const ms = us / 1000;
  if (ms < 1) return `${Math.round(us)} µs`;
  if (ms < 10) return `${ms.toFixed(1)} ms`;
  if (ms < 1000) return `${Math.round(ms)} ms`;
  return ms < 10000 ? `${(ms / 1000).toFixed(1)} s` : `${Math.round(ms / 1000)} s`;
}

/** Formats a duration given in seconds. */
export function span(seconds) {
  const s = Math.max(0, Math.round(seconds));
  if (s < 100) return `${s} s`;
  const minutes = Math.round(s / 60);
  if (minutes < 60 || (minutes < 100 && minutes % 60)) return `${minutes} min`;
  if (minutes < 48 * 60) return `${Math.floor(minutes / 60)} h${minutes % 60 ? ` ${minutes % 60} min` : ''}`;
  return `${Math.round(minutes / 1440)} days`;
}

const TIME = new Intl.DateTimeFormat('en-GB', { timeStyle: 'medium' });
/** Formats a Unix timestamp in microseconds as a time of day. */
export const clock = (us) => TIME.format(us / 1000);
const DATE = new Intl.DateTimeFormat('en-GB', { day: 'numeric', month: 'short', hour: '2-digit', minute: '2-digit' });
/** Formats a Unix timestamp in milliseconds as a day and time. */
export const date = (ms) => DATE.format(ms);
export const minute = (ms) => TIME.format(ms).slice(0, 5);

/** Formats uFTNS as FTNS. Small amounts are never rounded to zero. */
export const amount = (uftns) => (uftns < 1e6 ? rough : cents)(uftns / 1e6);
/**
 * Formats uFTNS as FTNS without rounding or separators, so that a command accepts the text. A number beyond 2^53 was rounded
 * when it was parsed, and is marked.
 * @param {number | bigint} uftns
 */
export function exactAmount(uftns) {
  const digits = String(BigInt(uftns < 0 ? -uftns : uftns)).padStart(7, '0');
  const mark = typeof uftns === 'number' && !Number.isSafeInteger(uftns) ? '≈' : '';
  return `${mark}${uftns < 0 ? '-' : ''}${digits.slice(0, -6)}.${digits.slice(-6).replace(/0{1,4}$/, '')}`;
}
export const tokens = (uftns) => `${amount(uftns)} FTNS`;
export const price = (uftns) => (uftns ? tokens(uftns) : 'free');

/** Scales a number to the best of `units`, each of which is 1,000 times the previous one. */
function scaled(number, units) {
  const step = Math.max(0, units.findLastIndex((_, power) => Math.abs(number) >= 1000 ** power));
  return [rough(number / 1000 ** step), units[step]];
}

export const mass = (ug) => scaled(ug, ['µg', 'mg', 'g', 'kg', 't'].map((unit) => `${unit} CO₂e`));
/**
 * Formats the estimated emissions of some parts. Unmetered work has no energy, so its emissions are unknown.
 * @param {{ parts: number, energy_mj: number, carbon_ug: number }} totals
 */
export const emissions = ({ parts, energy_mj: mj, carbon_ug: ug }) => (parts && !mj ? 'unmetered' : mass(ug).join(' '));
/** The source and the uncertainty of a total of energy or emissions. */
export const TOTAL_METHOD = 'from fuel, tokens and hosts’ reports of native jobs; uncertain by a factor of 1.5 to 10';
/** Formats millijoules in the units of the terminal. */
export const energy = (mj) => (mj < 3.6e6 ? scaled(mj, ['mJ', 'J', 'kJ']) : scaled(mj / 3.6e6, ['Wh', 'kWh', 'MWh'])).join(' ');

export function bytes(number) {
  const step = Math.min(4, Math.floor(Math.log2(number || 1) / 10));
  const value = number / 1024 ** step;
  return `${value.toFixed(step && value < 8 ? 1 : 0)} ${['B', 'KiB', 'MiB', 'GiB', 'TiB'][step]}`;
}

/** Renders a command for copying, without line breaks at hyphens. */
export function commandLine(text) {
  const words = text.split(' ').flatMap((word) => [' ', element('span', {}, word)]);
  return element('pre', { class: 'command', tabindex: 0 }, ...words.slice(1));
}

/** Joins words to a command line, quoting each for POSIX shells. */
export function shellLine(words) {
  const quote = (word) => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", `'\\''`)}'`);
  return words.map((word) => quote(String(word))).join(' ');
}

/** Builds a mesh30k command line. */
export const command = (...args) => shellLine(['mesh30k', ...args]);
