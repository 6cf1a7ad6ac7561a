// Progressive enhancement: adds the page's age and the node search. The page works without this script.
'use strict';

const STALE_MINUTES = 15;
/** Minimum length of a partial peer ID or account. Shorter strings would match every node. */
const PART_MIN = 5;
const [made, verdict, search, found] = ['made', 'verdict', 'find', 'found'].map((id) => document.getElementById(id));

function age() {
  const minutes = Math.floor((Date.now() - Number(made.dataset.ms)) / 60000);
  const [length, unit] = minutes < 120 ? [1, 'min'] : minutes < 2880 ? [60, 'hours'] : [1440, 'days'];
  const span = `${Math.floor(minutes / length)} ${unit}`;
  made.textContent = minutes < 1 ? 'just now' : `${span} ago`;
  // A page that is no longer regenerated must not keep reporting a healthy network.
  if (minutes >= STALE_MINUTES) Object.assign(verdict, { className: 'warn', textContent: `This page is ${span} old` });
}

function filter() {
  const wanted = search.value.trim().replace(/^node\s*/i, '');
  const rows = [...document.querySelectorAll('[data-node]')];
  for (const row of rows) {
    row.hidden = !(wanted === '' || wanted === row.dataset.node || (wanted.length >= PART_MIN && row.dataset.names.includes(wanted)));
  }
  const shown = rows.filter((row) => !row.hidden).length;
  found.textContent = shown ? `${shown} of ${rows.length} nodes` : 'No matching node is registered. Run "mesh30k doctor" on its machine to find out why.';
}

age();
setInterval(age, 20000);
search.hidden = false;
search.value = location.hash.slice(1);
search.addEventListener('input', filter);
filter();
