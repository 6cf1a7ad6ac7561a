// Command dialog. It previews the effect and shows the equivalent CLI command. If the dashboard server holds a key, it signs
// exactly the request that was previewed.

import { read, send, signer } from './client.js';
import { isMembershipClosed } from './directory.js';
import { KINDS } from './kinds.js';
import { sectors } from './mesh.js';
import { at, command, commandLine, draw, element, notice, say, scopeName, sentence } from './text.js';

/** Debounce delay between the last keystroke and the preview request. */
const TYPING_MS = 200;
/** Retry interval for a refused preview, because the mesh may still be starting. */
const RETRY_MS = 3000;

const [dialog, form, go] = [at('order'), at('order-form'), at('order-go')];
/** Data attributes of the button that opened the dialog. */
let given;
let previewed;
/** Incremented on every change, so that stale responses can be ignored. */
let turn = 0;
/** Number of operator signatures required. */
let threshold = 1;

/** False behind a reverse proxy. The command then runs on the node's machine, where the CLI finds the node by itself. */
const isLocal = location.pathname === '/' && ['127.0.0.1', 'localhost', '[::1]'].includes(location.hostname);
const kind = () => KINDS[given.order];
const keys = () => signer?.keys.filter((key) => key.is_operator || kind().isForAll).map((key) => key.name) ?? [];
const options = (select, values, name = (value) => value) => select.replaceChildren(...values.map((value) => element('option', { value }, name(value))));

export function ask(data) {
  given = { ...data };
  form.reset();
  const first = given.scope ?? 'global';
  const others = given.order === 'thaw' ? [] : ['global', ...sectors().map((sector) => `sector:${sector}`)];
  options(form.elements.scope, [...new Set([first, ...others])], scopeName);
  options(form.elements.key, keys());
  for (const field of form.querySelectorAll('[name]')) {
    field.disabled = field.name === 'key' ? !keys().length : !kind().fields.includes(field.name);
    field.parentElement.hidden = field.disabled || (field.name === 'key' && isMembershipClosed() && keys().length === 1);
  }
  form.elements.reason.required = !kind().isReasonOptional;
  say(at('order-title'), kind().title);
  say(at('order-how'), keys().length ? 'Equivalent command:'
    : 'No signing key is available for this. Open the URL that “mesh30k dashboard --key NAME” prints, or run this command on the machine that has your key:');
  at('order-fields').disabled = false;
  dialog.dataset.kind = at('order-other').dataset.verb = given.order;
  update();
  if (!dialog.open) dialog.showModal();
  (form.querySelector('[required]:enabled') ?? form.querySelector('[name]:enabled')).focus();
  if (kind().isJoint) learnThreshold();
}

/** A vote can change the threshold, so it is read whenever the dialog opens. */
async function learnThreshold() {
  const before = threshold;
  threshold = await read('/v1/operators').then((operators) => operators.threshold, () => before);
  if (threshold !== before && !at('order-fields').disabled) update();
}

function update() {
  const values = { ...given, ...Object.fromEntries(new FormData(form)) };
  const [isJoint, isComplete] = [kind().isJoint && threshold > 1, !form.querySelector(':invalid')];
  const key = values.key ?? (kind().isForAll ? 'node' : null);
  const line = command(...kind().words(values), ...(isJoint ? ['--offline', `${given.order}.json`] : []), ...(key ? ['--key', key] : []), ...(values.again ? ['--again'] : []),
    ...(isLocal ? ['--api', signer?.node ?? location.origin] : []));
  say(at('order-effect'), kind().effect(values) + (isJoint ? ` ${threshold} operators must sign.` : ''));
  draw(at('order-command'), line, () => commandLine(line));
  at('order-other').hidden = !isJoint;
  say(go, !values.key ? 'Copy the command' : isJoint ? 'Sign and save the file' : kind().title);
  go.disabled = !isComplete || Boolean(values.key);
  tell('');
  const mine = ++turn;
  if (isComplete && values.key) setTimeout(() => mine === turn && preview(values, mine), TYPING_MS);
}

async function preview(values, mine) {
  try {
    const request = { key: values.key, order: await kind().order(values), again: Boolean(values.again) };
    const { said } = await send('preview', request);
    if (mine !== turn) return;
    [previewed, go.disabled] = [request, false];
    tell(said);
  } catch (error) {
    if (mine === turn) tell(sentence(error.message), 'fail');
    setTimeout(() => mine === turn && dialog.open && preview(values, mine), RETRY_MS);
  }
}

async function execute() {
  const [mine, name] = [++turn, `${given.verb ?? given.order}.json`];
  go.disabled = at('order-fields').disabled = true;
  tell('Signing and sending…', 'wait');
  // If the user has closed the dialog in the meantime, show the result as a notice.
  const report = (text, severity) => (mine === turn && dialog.open ? tell : notice)(text, severity);
  try {
    const outcome = await send('execute', previewed);
    if (outcome.file) {
      element('a', { download: name, href: `data:application/json,${encodeURIComponent(outcome.file)}` }).click();
      return report(`${outcome.said} Send the downloaded file ${name} to the next operator.`, 'warn');
    }
    if (mine === turn) dialog.close();
    notice(outcome.said, 'none');
  } catch (error) {
    report(sentence(error.message), 'fail');
    if (mine !== turn) return;
    go.disabled = at('order-fields').disabled = false;
    // The server has refused a duplicate, so let the user insist. The choice covers one attempt.
    const { again } = form.elements;
    again.value = '';
    previewed.again = false;
    again.disabled = again.parentElement.hidden = error.status !== 409;
  }
}

function tell(text, severity = 'none') {
  at('order-said').dataset.severity = severity;
  draw(at('order-said'), text, () => text.split('\n').map((line) => line && element('p', {}, line)));
}

async function copy() {
  try {
    await navigator.clipboard.writeText(at('order-command').textContent);
    say(go, 'Copied');
  } catch {
    // Clipboard access was denied, so select the text for manual copying.
    getSelection()?.selectAllChildren(at('order-command'));
    say(go, 'Selected; copy it manually');
  }
}

form.addEventListener('input', update);
form.addEventListener('submit', (event) => {
  event.preventDefault();
  if (keys().length) execute();
  else copy();
});
at('order-close').addEventListener('click', () => dialog.close());
