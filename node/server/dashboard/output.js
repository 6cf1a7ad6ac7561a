// The output of one part: the ends of its logs and its files while it runs, and its result afterwards.

import { preview, unpack } from './archive.js';
import { request } from './client.js';
import { withNames } from './directory.js';
import { awaitsRetry, describePart } from './parts.js';
import { at, block, blockText, bytes, command, commandLine, draw, element, say, sentence, short } from './text.js';

/** Larger outputs are fetched only on request. */
export const AUTOMATIC_BYTES = 8 << 20;
const PREVIEW_BYTES = 64 << 10;
const FILES_SHOWN = 100;
const STREAMS = ['stdout', 'stderr'];
/** A log follows new output if it is scrolled to within this many pixels of its end. */
const FOLLOW_PX = 24;

const hint = (text) => element('p', { class: 'hint' }, text);
const partPath = (task, row, rest) => `/v1/tasks/${task.id}/parts/${row.part}/${rest}`;
const readJson = async (path) => (await request(path)).json();

/** Removes colours, and keeps only the last state of a line that a progress bar has redrawn. */
const asOnTerminal = (text) => text.replace(/\x1b\[[\d;?]*[a-zA-Z]/g, '').replace(/\r+(\n|$)/g, '$1').split('\n').map((line) => line.slice(line.lastIndexOf('\r') + 1)).join('\n');

/** A tail may start in the middle of a character, and is then not valid UTF-8. @param {Api['CallContent']} data */
const decode = (data) => ('text' in data ? data.text : new TextDecoder().decode(Uint8Array.from(atob(data.base64), (letter) => letter.charCodeAt(0))));

/** Removes the output of the previous task or part. */
export function clearOutput() {
  say(at('result-sum'), '');
  for (const id of ['result-body', 'result-files']) draw(at(id), null, () => []);
  for (const stream of STREAMS) at(`tail-${stream}`).hidden = true;
}

/**
 * Fetches and shows the output of a part. A model call has none.
 * @param {Api['TaskStatus']} task @param {Api['PartRow'] | undefined} row @param {() => boolean} isCurrent
 */
export async function showOutput(task, row, isCurrent) {
  if (!row) {
    clearOutput();
    return draw(at('result-body'), 'none', () => hint(task.model_call ? 'The history stores no prompts or answers.' : 'There is no such part.'));
  }
  say(at('result-sum'), describePart(task, row));
  const isLoadedWhole = row.result && row.result.output.size <= AUTOMATIC_BYTES;
  const hasTails = awaitsRetry(row) || (!isLoadedWhole && row.status !== 'queued' && Boolean(row.result || task.resources));
  const hasLiveFiles = row.status === 'running' && Boolean(task.resources);
  // A host that does not answer must not hide the rest of the page.
  const [tails, files] = await Promise.all([
    hasTails ? readJson(partPath(task, row, 'tails')).catch((error) => ({ error })) : null,
    hasLiveFiles ? readJson(partPath(task, row, 'files')).catch(() => null) : null,
  ]);
  if (!isCurrent()) return;
  for (const stream of STREAMS) showTail(stream, tails?.[stream]);
  showLiveFiles(task, row, files);
  if (row.result) return draw(at('result-body'), [task.id, row.part, row.result.output.hash], () => result(task, row));
  const text = tails?.error ? sentence(`cannot read the logs: ${withNames(tails.error.message)}`) : emptyText(row, tails);
  draw(at('result-body'), text, () => (text ? hint(text) : []));
}

/** Says why a part without a result shows no output, unless it shows some. */
function emptyText({ status }, tails) {
  if (STREAMS.some((stream) => tails && decode(tails[stream].data))) return '';
  if (status === 'failed' || status === 'unfinished') return 'There is no result.';
  return tails ? 'The program has printed nothing so far.' : 'The result appears here when it is ready.';
}

/** Updates a log in place, so that it keeps its focus and its scroll position. @param {Api['StreamTail'] | undefined} tail */
function showTail(stream, tail) {
  const text = tail ? asOnTerminal(decode(tail.data)) : '';
  const panel = at(`tail-${stream}`);
  const box = panel.querySelector('pre');
  const isFollowing = panel.hidden || box.scrollHeight - box.scrollTop - box.clientHeight < FOLLOW_PX;
  panel.hidden = !text;
  say(panel.querySelector('small'), tail?.offset ? `without the first ${bytes(tail.offset)}` : '');
  if (box.textContent !== blockText(text)) box.textContent = blockText(text);
  if (isFollowing) box.scrollTop = box.scrollHeight;
}

/** @param {Api['PartFiles'] | null} list */
function showLiveFiles(task, row, list) {
  const files = list?.files ?? [];
  const shown = files.slice(0, FILES_SHOWN);
  const save = command('task', 'files', short(task.id), ...(task.parts > 1 ? ['--part', row.part] : []), '--out', 'so-far');
  const line = ({ path, bytes: size }) => element('li', { class: 'file' }, element('span', {}, path), element('small', {}, bytes(size)));
  draw(at('result-files'), shown, () => (shown.length ? [
    element('h3', {}, 'Files so far'),
    element('ul', {}, ...shown.map(line)),
    hint(shown.length < files.length || list?.omitted ? `These are the first ${shown.length}. To save all of them, run:` : 'To save them, run:'),
    commandLine(save),
  ] : []));
}

/** Renders a finished part's streams and files, which load in the background. */
function result(task, row) {
  const box = element('div', { class: 'outputs' });
  const button = element('button', { type: 'button' }, `Load the whole output (${bytes(row.result.output.size)})`);
  // The node may evict an output that was read. A look at the page must not count, if the CLI still has to save the files.
  const query = `wait_ms=10000&keep=${Boolean(task.resources || task.work_dir || task.output_dir)}`;
  const dir = task.outputs === 'changes' || task.outputs === 'project' ? '.' : 'out';
  async function load() {
    box.replaceChildren(hint('Loading…'));
    try {
      const entries = await unpack(await (await request(partPath(task, row, `output?${query}`))).blob(), dir);
      const shown = entries.filter(({ name, content }) => name !== 'stderr' || content.size).slice(0, FILES_SHOWN);
      // The cause of a failure is usually on stderr.
      if (row.status === 'failed') shown.sort((one, other) => Number(other.name === 'stderr') - Number(one.name === 'stderr'));
      const more = entries.length > FILES_SHOWN + 1 ? [hint('Run “mesh30k task result” to get the other files.')] : [];
      box.replaceChildren(...(await Promise.all(shown.map(output))), ...more);
      // An error is usually at the end.
      if (row.status === 'failed') box.querySelector('.block')?.scrollTo({ top: 1e9 });
    } catch (error) {
      box.replaceChildren(hint(`Cannot load the output: ${error.message}.`), button);
    }
  }
  button.addEventListener('click', load);
  if (row.result.output.size > AUTOMATIC_BYTES) box.append(button);
  else load();
  return box;
}

/** Returns the text to show of a stream, or null if it is binary. Of stderr, that is the end, where an error is. */
async function excerpt(name, content) {
  if (name !== 'stderr' || content.size <= PREVIEW_BYTES) return preview(content, PREVIEW_BYTES);
  const end = await content.slice(-PREVIEW_BYTES).text();
  return end.includes('\0') ? null : end.slice(end.indexOf('\n') + 1) || end;
}

/** Renders an output with a preview and a download button. @param {{ name: string, content: Blob }} entry */
export async function output({ name, content }) {
  const isStream = !name.includes('/') && content.size > 0;
  const text = isStream ? await excerpt(name, content) : null;
  let note = content.size ? bytes(content.size) : 'empty';
  if (isStream && text === null) note += ', binary';
  else if (isStream && content.size > PREVIEW_BYTES) note += `, ${name === 'stderr' ? 'last' : 'first'} ${bytes(PREVIEW_BYTES)} shown`;
  const button = element('button', { type: 'button', 'aria-label': `Download ${name}` }, 'Download');
  button.addEventListener('click', () => {
    const href = URL.createObjectURL(content);
    element('a', { href, download: name.split('/').at(-1) }).click();
    setTimeout(() => URL.revokeObjectURL(href), 60000);
  });
  return element('div', {}, element('div', { class: 'file' }, element('h3', {}, name), element('small', {}, note), content.size > 0 && button), text && block(asOnTerminal(text)));
}
