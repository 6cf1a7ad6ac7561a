// The dialog that submits a task: a call to a named agent, or a WebAssembly program.

import { isLoggedIn, post, upload } from './client.js';
import { isMembershipClosed, isWorkPaid, loadMembers, loadNames, members, named } from './directory.js';
import { at, element, say, sentence } from './text.js';

const SUGGESTIONS = 200;

const [dialog, form] = [at('submit'), at('submit-form')];
/** The task's id. It changes only with the form, so sending it again after a network error cannot run the task twice. */
let id = '';

/** Opens the dialog. `agent` prefills the agent's name. */
export async function open(agent) {
  if (!isLoggedIn()) {
    location.hash = '#/tasks';
    return;
  }
  if (agent) [form.elements.kind.value, form.elements.agent.value] = ['agent', agent];
  update();
  dialog.showModal();
  form.elements[agent ? 'text' : form.elements.kind.value].focus();
  // The suggestions are optional.
  if (!named.size) await loadNames().catch(() => null);
  const names = new Set([...named.values()].map((row) => row.name));
  at('submit-names').replaceChildren(...[...names].slice(0, SUGGESTIONS).map((value) => element('option', { value })));
}

function update() {
  const { kind, agent, wasm, args, text, file, limit } = form.elements;
  agent.disabled = kind.value !== 'agent';
  wasm.disabled = args.disabled = kind.value !== 'wasm';
  limit.disabled = !isWorkPaid();
  agent.placeholder = `NAME or NAME@${isMembershipClosed() ? 'MEMBER' : 'ACCOUNT'}`;
  for (const field of [agent, wasm, args, limit]) field.parentElement.hidden = field.disabled;
  text.disabled = file.files.length > 0;
  at('submit-clear').hidden = !text.disabled;
  id = Array.from(crypto.getRandomValues(new Uint8Array(32)), (byte) => byte.toString(16).padStart(2, '0')).join('');
  tell('');
}

function tell(text, severity = 'wait') {
  at('submit-said').dataset.severity = severity;
  say(at('submit-said'), text);
}

/** Splits a command line at spaces. Single or double quotes keep an argument together. */
const words = (line) => (line.match(/(?:"[^"]*"|'[^']*'|\S)+/g) ?? []).map((word) => word.replace(/"([^"]*)"|'([^']*)'/g, '$1$2'));

/**
 * Returns the fields of an agent query for the text after its `@`.
 * @param {string | undefined} text
 */
async function ownersOf(text) {
  if (!text) return {};
  if (text === '*') return { pool: /** @type {const} */ ('any') };
  await loadMembers();
  /** @param {string} word */
  const find = (word) => members.find((member) => member.name === word || member.account === word);
  if (!text.includes(',')) {
    const owner = find(text)?.account ?? text;
    if (owner.startsWith('ftns1')) return { owner };
    throw new Error(isMembershipClosed() ? `No member is named ${text}.` : `“${text}” is not an account. Write an address that starts with ftns1.`);
  }
  const listed = text.split(',').map((word) => {
    const member = find(word);
    if (!member) throw new Error(`No member is named ${word}.`);
    return member.node;
  });
  return { pool: { listed } };
}

/** @returns {Promise<Posted<'/v1/tasks'>>} */
async function spec() {
  const { kind, agent, wasm, args, text, file, limit } = form.elements;
  const [input, module] = [file.files[0], wasm.files[0]];
  const [name, owners] = agent.value.trim().split('@');
  const program = kind.value === 'agent' ? { agent: { name, ...await ownersOf(owners) } }
    : { wasm: { module: await upload(module), args: [module.name.replace(/\.wasm$/, ''), ...words(args.value)] } };
  const parts = [{ name: input?.name ?? '', stdin: await upload(input ?? new Blob([text.value])) }];
  const options = limit.disabled ? {} : { max_cost_uftns: Math.round(limit.valueAsNumber * 1e6) };
  return { id, label: kind.value === 'agent' ? name : module.name, program, parts, options };
}

form.addEventListener('input', update);
form.addEventListener('submit', async (event) => {
  event.preventDefault();
  at('submit-go').disabled = true;
  tell('Submitting…');
  try {
    const task = await post('/v1/tasks', await spec());
    form.reset();
    dialog.close();
    location.hash = `#/tasks/${task.id}`;
  } catch (error) {
    tell(sentence(error.message), 'fail');
  }
  at('submit-go').disabled = false;
});
at('submit-clear').addEventListener('click', () => {
  form.elements.file.value = '';
  update();
});
at('submit-close').addEventListener('click', () => dialog.close());
