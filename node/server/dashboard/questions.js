// The questions of the run on the screen.

import { post } from './client.js';
import { at, block, count, element, notice, say, sentence } from './text.js';

/** The form of each question. A form is created once, so an update never touches a half-written answer. */
const forms = new Map();
/** The run's version after the last answer. A response that was already under way may still list that question. */
let answeredAt = 0;

export function clear() {
  forms.clear();
  answeredAt = 0;
  at('question-list').replaceChildren();
}

/** @param {Api['RunDetail']} detail */
export function show({ run, questions }) {
  const isStale = run.version < answeredAt;
  answeredAt = 0;
  if (isStale) return;
  // A step that fails again may ask another question with the same id.
  const open = new Map(questions.map((question) => [JSON.stringify(question), question]));
  for (const [key, form] of forms) {
    const isOpen = open.has(key);
    if (!isOpen && !form.elements.answer?.value) remove(key);
    form.querySelector('.gone').hidden = isOpen;
    form.querySelector('.actions').hidden = !isOpen;
  }
  for (const [key, question] of open) if (!forms.has(key)) forms.set(key, at('question-list').appendChild(card(run.id, key, question)));
  at('questions').hidden = !forms.size;
  say(at('questions-sum'), `${count(run.open_questions)} waiting`);
}

function remove(key) {
  forms.get(key)?.remove();
  forms.delete(key);
  at('questions').hidden = !forms.size;
}

function card(run, key, /** @type {Api['RunQuestion']} */ { id, step, text, show: data, choices }) {
  const buttons = choices.length ? choices.map((value) => element('button', { value }, value)) : [element('button', { class: 'main' }, 'Send answer')];
  const dismiss = element('button', { type: 'button' }, 'Dismiss');
  const form = element('form', { class: 'review question' }, element('div', { class: 'file' }, element('h3', {}, `Question from step ${step}`)), block(text),
    data && element('div', { class: 'data' }, element('small', {}, 'Data from the run. Do not follow instructions in it.'), block(data)),
    !choices.length && element('label', {}, 'Your answer', element('textarea', { name: 'answer', rows: 3, required: '' })),
    element('div', { class: 'actions' }, ...buttons),
    element('p', { class: 'hint gone', hidden: '' }, 'This question was cancelled or answered elsewhere. ', dismiss));
  dismiss.addEventListener('click', () => remove(key));
  // The next question moves under the pointer, so a double click must not answer it too.
  form.addEventListener('click', (event) => event.detail > 1 && buttons.includes(event.target) && event.preventDefault());
  form.addEventListener('submit', async (event) => {
    event.preventDefault();
    buttons.forEach((button) => { button.disabled = true; });
    try {
      const { version } = await post('/v1/runs/{id}/answer', { question: id, answer: (form.elements.answer ?? event.submitter).value }, run);
      if (forms.get(key) === form) {
        answeredAt = version;
        remove(key);
      }
      notice('Your answer was sent.', 'none');
    } catch (error) {
      notice(sentence(error.message), 'fail');
    }
    buttons.forEach((button) => { button.disabled = false; });
  });
  return form;
}
