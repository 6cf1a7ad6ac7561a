// Steps that console.test.js and proxy.test.js share.

import assert from 'node:assert/strict';
import { launch, shows } from './browser.js';
import { machine } from './machine.js';

/** Starts a browser, and a private mesh of one machine with a program and a person attached. */
export async function start(program) {
  const settings = { MESH30K_API_ALLOWED_HOSTS: 'mesh.test' };
  const [browser, ana] = await Promise.all([launch(), machine(program, 'ana', ['init', 'lab'], settings)]);
  ana.start('agent', 'attach', 'shout', '--no-trial', '--', 'tr', 'a-z', 'A-Z');
  ana.start('agent', 'attach', '--person', 'judge', '--no-trial');
  return [browser, ana];
}

export const click = (page, name, role = 'button') => page.getByRole(role, { name, exact: true }).click();
export const visit = (page, name) => page.getByRole('navigation').getByRole('link', { name }).click();

/** Finds an agent by name, and submits a task from its page. */
export async function call(page, name, text) {
  await visit(page, 'Agents');
  await page.getByLabel('Search agents').fill(name.slice(1, 4));
  await shows(page, '#agent-list tbody', new RegExp(`^${name}(up|slow)`));
  await click(page, name, 'link');
  await click(page, 'New task…');
  await page.getByLabel('Input').fill(text);
  await click(page, 'Submit');
  await page.waitForURL(/#\/tasks\/\w{64}$/);
}

/** Calls a program, answers a review, and cancels a task. */
export async function work(page, word) {
  await call(page, 'shout', `<b>${word}</b>\nline 2`);
  await shows(page, '#result-body .block', new RegExp(`^<B>${word.toUpperCase()}</B>\nLINE 2$`));
  await shows(page, '#task-facts', /Costfree/);
  await page.reload();
  await shows(page, '#timeline', /^[\d:]+queuedsubmitted by ana.*on ana.*done/);
  assert.match(await page.title(), /^shout · /);

  await call(page, 'judge', `Is <i>${word}</i> fine?`);
  await shows(page, '#review-count', /^1/);
  await visit(page, 'Tasks');
  await shows(page, '.review .block', new RegExp(`Is <i>${word}</i> fine`));
  await page.getByLabel('Your answer').fill('Yes');
  await page.waitForResponse(/v1\/reviews$/);
  await page.keyboard.type(', ship it');
  await click(page, 'Send answer');
  await page.locator('#reviews').waitFor({ state: 'hidden' });
  await page.goBack();
  await shows(page, '#result-body .block', /^Yes, ship it/);

  await call(page, 'judge', 'Never mind');
  await click(page, 'Cancel task');
  await shows(page, '#task-badge', /cancelled/);
  await page.locator('#review-count').waitFor({ state: 'hidden' });
}
