// Review requests: the questions that wait for a person who is attached to this node.

import { isLoggedIn, post, read } from './client.js';
import { accountName, ago, nowMs } from './directory.js';
import { poll } from './poll.js';
import { at, block, count, element, notice, plural, say, sentence, span } from './text.js';

const SHOWN = 20;
/** @type {Record<Api['ReviewRow']['kind'], string>} */
const KINDS = { task: 'Task', trial: 'Test question' };

/** The form of each request. A form is created once, so a refresh never touches a half-written answer. */
const forms = new Map();
/** Requests that were answered here. A response that was already under way may still list them. */
const answered = new Set();

const refresh = poll([], () => 1000, async () => {
  const rows = isLoggedIn() ? (await read('/v1/reviews')).filter(({ id }) => !answered.has(id)) : [];
  for (const [id, form] of forms) if (!rows.some((row) => row.id === id)) withdraw(id, form);
  for (const row of rows.slice(0, SHOWN)) {
    if (!forms.has(row.id)) forms.set(row.id, at('review-list').appendChild(card(row)));
    const due = row.deadline ? `, ${span((row.deadline - nowMs()) / 1000)} left` : '';
    say(forms.get(row.id).querySelector('small'), `${KINDS[row.kind]}${row.requester ? ` from ${accountName(row.requester)}` : ''}, ${ago(row.asked)}${due}`);
  }
  at('reviews').hidden = !forms.size;
  at('review-count').hidden = at('review-call').hidden = !rows.length;
  say(at('review-count').firstChild, count(rows.length));
  say(at('reviews-sum'), `${count(rows.length)} waiting`);
  say(at('review-call').firstChild, `${plural(rows.length, 'review request is', 'review requests are')} waiting for you.`);
});

/** Removes a request that is no longer open. If the user has started an answer, the text stays until they dismiss it. */
function withdraw(id, form) {
  if (form.elements.answer.value && !answered.has(id)) {
    say(form.querySelector('small'), 'This request has expired, or was cancelled or answered elsewhere.');
    form.elements.send.hidden = true;
    return say(form.elements.decline, 'Dismiss');
  }
  forms.delete(id);
  form.remove();
}

/** @param {Api['ReviewRow']} row */
function card({ id, name, text, is_truncated: isTruncated }) {
  const form = element('form', { class: 'review' },
    element('div', { class: 'file' }, element('h3', {}, `Question for ${name}`), element('small')), block(text),
    isTruncated && element('p', { class: 'hint' }, 'The question is too long to show in full.'),
    element('label', {}, 'Your answer', element('textarea', { name: 'answer', rows: 3, required: '' })),
    element('div', { class: 'actions' }, element('button', { name: 'send', class: 'main' }, 'Send answer'),
      element('button', { name: 'decline', type: 'button' }, 'Decline')));
  const { answer, send, decline } = form.elements;
  async function reply(body, done) {
    send.disabled = decline.disabled = true;
    try {
      if (!send.hidden) await post('/v1/reviews/{id}', body, id).then(() => notice(done, 'none'));
      answered.add(id);
      withdraw(id, form);
    } catch (error) {
      notice(sentence(error.message), 'fail');
    }
    send.disabled = decline.disabled = false;
    refresh();
  }
  form.addEventListener('submit', (event) => {
    event.preventDefault();
    reply({ answer: answer.value }, 'Your answer was sent.');
  });
  decline.addEventListener('click', () => reply({ decline: true }, 'You declined the request.'));
  return form;
}
