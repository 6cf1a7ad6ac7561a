// The Ask panel of the Models page: one question to the council or to one model, as with `mesh30k ask`.
// A model's reply is untrusted. It is shown only as text, and only the node's own events can report votes or a bill.

import { isLoggedIn, postForEvents } from './client.js';
import { isMembershipClosed, nodeName, state, withNames } from './directory.js';
import { table } from './table.js';
import { amount, at, block, count, delay, draw, element, mass, plural, price, say, sentence, span, tiles, tokens } from './text.js';

/**
 * @typedef {Api['CouncilCall']} Call
 * @typedef {{ number: number, call: Call, stance: import('./table.js').Cell }} CallRow
 */

const COUNCIL = 'council';
/** The table of calls shows this much of each short answer. */
const ANSWER_CHARS_MAX = 40;
/** After this long without an event, the page says that the server is silent. */
const SILENCE_MS = 10000;
const DUTIES = { single: 'alone', vote: 'voter', sample: 'sample', escalation: 'strongest', merge: 'merger' };

const form = at('ask-form');
/** @type {AbortController | null} Stops the running question. */
let running = null;

/**
 * Fills the choice of models, and keeps the user's choice.
 * @param {Api['ModelEntry'][]} models The chat models that are available, the best first.
 * @param {boolean} hasPrices Whether a question can cost anything.
 */
export function offerModels(models, hasPrices) {
  const options = [...councilOptions(models), ...models.map((model) => ({ value: model.address, text: model.address }))];
  // The user must choose another account before it gets a question.
  if (options.length && options[0].value !== COUNCIL) options.unshift({ value: '', text: 'Choose a model' });
  const select = form.elements.model;
  const chosen = select.value;
  // A model that has gone stays chosen, or the question would silently go to another one.
  const isGone = chosen && !options.some((option) => option.value === chosen);
  if (isGone) options.push({ value: chosen, text: `${chosen} (not available)` });
  draw(select, options, () => options.map(({ value, text }) => element('option', { value, selected: value === chosen && '' }, text)));

  at('ask').hidden = !options.length;
  at('ask-login').hidden = isLoggedIn();
  form.hidden = !isLoggedIn();
  form.elements.limit.disabled = !hasPrices;
  form.elements.limit.parentElement.hidden = !hasPrices;
  at('ask-payer').hidden = !hasPrices;
}

/**
 * On a public network, a council has the models of one account.
 * @param {Api['ModelEntry'][]} models
 */
function councilOptions(models) {
  if (!models.length) return [];
  if (isMembershipClosed()) return [{ value: COUNCIL, text: 'The council' }];
  const options = [];
  for (const owner of new Set(models.map((model) => model.owner))) {
    const owned = models.filter((model) => model.owner === owner);
    const isOwn = owned.some((model) => model.servers.some((server) => server.host === state?.status.node));
    if (isOwn) options.unshift({ value: COUNCIL, text: 'The council of this node’s models' });
    else if (owned.length > 1) options.push({ value: `${COUNCIL}@${owner}`, text: `The council of ${owner}` });
  }
  return options;
}

function shortened(answer) {
  const letters = [...answer];
  return letters.length > ANSWER_CHARS_MAX ? `${letters.slice(0, ANSWER_CHARS_MAX).join('')}…` : answer;
}

/** @param {Call} call */
function resultOf(call) {
  if (call.state === 'failed') return { text: '(failed)', note: withNames(call.reason) };
  if (call.state !== 'answered') return `(${call.state})`;
  if (call.final_answer) return shortened(call.final_answer);
  if (call.is_cut_off) return '(cut off)';
  return `(${plural(call.text.trim().split(/\s+/).length, 'word')}, no short answer)`;
}

/**
 * Says how a call relates to the council's answer.
 * @param {Api['CouncilSources']} sources
 */
function stanceOf(sources, number) {
  if (number === sources.winner) return { text: 'chosen', severity: 'none' };
  const call = sources.calls[number];
  if (sources.outcome === 'merged' && call.state === 'answered') return { text: 'draft', severity: 'wait' };
  const vote = sources.votes.find((it) => it.calls.includes(number));
  if (!vote) return { text: 'no vote', severity: 'wait' };
  if (vote.calls.some((it) => it === sources.winner)) return { text: 'agrees', severity: 'none' };
  // Two texts without a short answer can differ and still mean the same.
  const isComparable = [call, sources.calls[sources.winner ?? number]].every((it) => it.state === 'answered' && it.final_answer);
  return isComparable ? { text: 'disagrees', severity: 'warn' } : { text: 'not compared', severity: 'wait' };
}

const showCalls = table(at('ask-calls'), {
  label: 'Calls of the council',
  columns: [['Model'], ['Answer'], ['Vote'], ['Time', 'number extra'], ['Tokens', 'number extra'], ['Cost', 'number price extra'], ['Emissions', 'number extra']],
  key: (/** @type {CallRow} */ row) => row.number,
  cells({ call, stance }) {
    const duty = typeof call.duty === 'string' ? DUTIES[call.duty] : call.duty.draft;
    const { bill } = call;
    const billed = bill ? [count(tokenCount(bill)), price(bill.cost_uftns), mass(bill.carbon_ug).join(' ')] : ['–', '–', '–'];
    const time = call.state === 'running' ? '–' : delay(1000 * call.wall_ms);
    return [{ text: call.model, note: bill ? `${duty}, on ${nodeName(bill.host)}` : duty }, resultOf(call), stance, time, ...billed];
  },
});

/** @param {Api['ModelBill']} bill */
const tokenCount = (bill) => bill.usage.prompt_tokens + bill.usage.completion_tokens;

/** @param {Api['CouncilSources']} sources */
function outcomeOf({ outcome, model, calls }) {
  switch (outcome) {
    case 'single': return `${model} has answered alone.`;
    case 'agreed': return calls.some((call) => call.duty === 'sample') ? `The samples of ${model} agree.` : 'The models agree on the final answer.';
    case 'escalated': return `Too few voters agreed on a whole answer, so this is the answer of ${model}.`;
    case 'merged': return `${model} merged the drafts.`;
    case 'unconfirmed': return `This answer of ${model} is unconfirmed: too few models agree.`;
    default: return 'There is no winner.';
  }
}

/** @param {Api['CouncilSources']} sources */
function verdictOf(sources) {
  const sentences = [outcomeOf(sources)];
  const votes = sources.votes.map((vote) => `${vote.calls.length} for ${shortened(vote.answer)}`);
  if (votes.length) sentences.push(`Votes: ${votes.join('; ')}.`);
  const check = sources.in_check;
  if (check) sentences.push(`In the check of ${check.set}, ${check.right} of ${check.questions} such answers were right.`);
  return [...sentences, ...sources.warnings.map((warning) => `Warning: ${warning}.`)].join(' ');
}

function tell(text, severity = 'wait') {
  at('ask-said').dataset.severity = severity;
  say(at('ask-said'), text);
}

function showText(text) {
  const shown = text.replace(/^\n+/, '').trimEnd();
  draw(at('ask-answer'), shown, () => shown && block(shown));
}

/** @param {Api['ModelBill']} bill */
function showBill(bill, wallMs, more = []) {
  const waiver = bill.waived_premium_uftns ? `(a premium of ${tokens(bill.waived_premium_uftns)} was waived)` : '';
  tiles(at('ask-bill'), [
    ...more,
    ['Time', delay(1000 * wallMs), ''],
    ['Tokens', count(tokenCount(bill)), ''],
    bill.cost_uftns ? ['Cost', amount(bill.cost_uftns), `FTNS ${waiver}`] : ['Cost', 'free', waiver],
    ['Emissions', ...mass(bill.carbon_ug)],
  ]);
  at('ask-totals').hidden = false;
}

/** @param {Call[]} calls */
function showReplies(calls) {
  const replies = calls.flatMap((call) => (call.state === 'answered' ? [element('h3', {}, call.model), block(call.text)] : []));
  at('ask-replies').lastElementChild.replaceChildren(...replies);
  at('ask-replies').hidden = !replies.length;
}

const cutOffWarning = (choice) => (choice?.finish_reason === 'length' ? ' Warning: the answer was cut off by the model’s context size or by a token limit.' : '');

/** Parses an event, and throws if it reports the failure of the stream. */
function parse(data) {
  const event = JSON.parse(data);
  if (event?.error) throw new Error(String(event.error.message || 'the model has failed'));
  return event;
}

/** @param {number} started When the question was sent. @param {number} heard When its last event came. */
function showElapsed(started, heard) {
  const now = performance.now();
  const silence = now - heard < SILENCE_MS ? '' : `; nothing received for ${span((now - heard) / 1000)}. The model may be loading, busy or stuck.`;
  say(at('ask-elapsed'), `${span((now - started) / 1000)} so far${silence}`);
}

/** @param {Posted<'/v1/ask'>} question */
async function ask(question, signal) {
  const started = performance.now();
  let text = '';
  /** @type {Call[]} */
  const calls = [];
  /** @type {any} */
  let reply;
  function onProgress(/** @type {Call} */ call) {
    const number = calls.findIndex((it) => it.state === 'running' && it.model === call.model && JSON.stringify(it.duty) === JSON.stringify(call.duty));
    if (call.state === 'running' || number < 0) calls.push(call);
    else calls[number] = call;
    if (call.state === 'running' && call.duty === 'escalation') tell(`No agreement yet; asking ${call.model}…`);
    if (call.state === 'running' && call.duty === 'merge') tell(`Asking ${call.model} to merge the drafts…`);
    showCalls(calls.map((it, index) => ({ number: index, call: it, stance: '–' })), ['']);
    at('ask-calls').hidden = false;
  }

  tell(`Asking ${question.model === COUNCIL ? 'the council' : question.model}…`);
  let heard = started;
  const timer = setInterval(() => showElapsed(started, heard), 1000);
  try {
    await postForEvents('/v1/ask', question, signal, (name, data) => {
      heard = performance.now();
      const event = parse(data);
      if (name === 'progress') onProgress(event);
      if (name === 'text') showText(text += event.text);
      if (name === 'reply') reply = event;
    });
  } finally {
    clearInterval(timer);
    say(at('ask-elapsed'), '');
    // The end of the stream cancels the calls that still run.
    for (const call of calls.filter((it) => it.state === 'running')) Object.assign(call, { state: 'cancelled' });
    showCalls(calls.map((call, number) => ({ number, call, stance: '–' })), ['']);
  }
  if (!reply) throw new Error('the connection closed before the answer');

  const choice = reply.choices[0];
  showText(choice?.message.content ?? '');
  /** @type {Api['CouncilSources'] | undefined} */
  const sources = reply.mesh30k.council;
  if (!sources) {
    const warning = cutOffWarning(choice) + (text.trim() ? '' : ' The model returned no text.');
    tell(`From ${question.model} on ${nodeName(reply.mesh30k.host)}.${warning}`, warning ? 'warn' : 'none');
    showBill(reply.mesh30k, performance.now() - started);
    return;
  }

  const isConfirmed = ['single', 'agreed', 'escalated', 'merged'].includes(sources.outcome);
  tell(verdictOf(sources) + cutOffWarning(choice), isConfirmed ? 'none' : 'warn');
  showCalls(sources.calls.map((call, number) => ({ number, call, stance: stanceOf(sources, number) })), [''], 'decided');
  showReplies(sources.calls);
  const strongest = sources.calls.find((call) => call.duty === 'escalation' || call.duty === 'merge');
  showBill(reply.mesh30k, sources.wall_ms, [['Stronger model', strongest ? 'asked' : 'not asked', strongest?.model ?? '']]);
}

form.addEventListener('submit', async (event) => {
  event.preventDefault();
  if (running) return;
  const fields = form.elements;
  const question = {
    question: fields.question.value,
    model: fields.model.value,
    max_cost_uftns: fields.limit.disabled ? 0 : Math.round(fields.limit.valueAsNumber * 1e6),
  };
  showText('');
  for (const id of ['ask-calls', 'ask-replies', 'ask-totals']) at(id).hidden = true;
  running = new AbortController();
  at('ask-stop').hidden = false;
  // A disabled button would lose the keyboard's focus.
  at('ask-go').ariaDisabled = 'true';
  try {
    await ask(question, running.signal);
  } catch (error) {
    if (running.signal.aborted) tell(question.max_cost_uftns ? 'Stopped. The node pays for the tokens up to now.' : 'Stopped.');
    else tell(sentence(`the request to ${question.model} failed: ${withNames(error.message)}`), 'fail');
  }
  running = null;
  at('ask-go').ariaDisabled = null;
  if (document.activeElement === at('ask-stop')) at('ask-go').focus();
  at('ask-stop').hidden = true;
});
at('ask-stop').addEventListener('click', () => running?.abort());
