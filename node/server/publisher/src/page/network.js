// Progressive enhancement: adds the page's age, live updates and the search. The page works without this script.
'use strict';

/** The age at which a generated file stops showing its verdict as current. */
const CURRENT_MS = 30000;
const STALE_MINUTES = 15;
const POLL_MS = 5000;
/** A served page is stale after this long without a new heartbeat. */
const SILENCE_MS = 12000;
/** The parts that an update replaces. The search field stays. */
const PARTS = ['#caution', '#welcome', '.tiles', '#panels', 'footer'];
const [made, verdict, search] = ['made', 'verdict', 'search'].map((id) => document.getElementById(id));
const isLive = made.dataset.live === 'true';

const verdictOf = ({ className, textContent }) => ({ className, textContent });
/** The node's verdict, as opposed to a notice that it is out of date. */
let given = verdictOf(verdict);
let heartbeat = '';
let heard = performance.now();

function show(wanted) {
  // A screen reader announces every assignment.
  if (verdict.textContent !== wanted.textContent) Object.assign(verdict, wanted);
}

function age() {
  const ms = Date.now() - Number(made.dataset.ms);
  const minutes = Math.floor(ms / 60000);
  const [length, unit] = minutes < 120 ? [1, 'min'] : minutes < 2880 ? [60, 'hours'] : [1440, 'days'];
  const span = `${Math.floor(minutes / length)} ${unit}`;
  made.textContent = minutes < 1 ? 'just now' : `${span} ago`;
  if (isLive) return;
  // A page that is no longer regenerated must not keep reporting a healthy network.
  if (minutes >= STALE_MINUTES) show({ className: 'warn', textContent: `This page is ${span} old` });
  else if (ms >= CURRENT_MS) show({ className: given.className.replace('good', 'quiet'), textContent: `When this page was generated: ${given.textContent}` });
}

async function download(name) {
  const answer = await fetch(name, { cache: 'no-store', signal: AbortSignal.timeout(POLL_MS) });
  if (!answer.ok) throw new Error(`${name}: ${answer.status}`);
  return answer.text();
}

/** Leaves an unchanged part alone, because the reader may have selected a command in it. */
function replace(old, part) {
  if (old.textContent !== part.textContent) old.replaceWith(part);
}

/** Fetches the heartbeat, and the page if it has changed. */
async function update() {
  const beat = await download('heartbeat.txt');
  if (beat.split(' ')[1] !== made.dataset.ms) {
    const page = new DOMParser().parseFromString(await download('index.html'), 'text/html');
    for (const part of PARTS) replace(document.querySelector(part), page.querySelector(part));
    given = verdictOf(page.getElementById('verdict'));
    made.dataset.ms = page.getElementById('made').dataset.ms;
    age();
  }
  if (beat !== heartbeat) [heartbeat, heard] = [beat, performance.now()];
}

async function poll() {
  if (document.hidden) return;
  // A failed request shows as a missing heartbeat.
  await update().catch(() => {});
  show(performance.now() - heard > SILENCE_MS ? { className: 'bad', textContent: 'No response from this node: the page is out of date' } : given);
}

age();
setInterval(age, POLL_MS);
if (isLive) {
  setInterval(poll, POLL_MS);
  document.addEventListener('visibilitychange', poll);
}
// An exported page has no search unless it knows an explorer.
search?.addEventListener('submit', (event) => {
  event.preventDefault();
  location.href = `${search.getAttribute('action')}#search?${new URLSearchParams({ text: search.elements.text.value.trim() })}`;
});
