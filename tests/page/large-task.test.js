// node large-task.test.js PROGRAM: follows a task of 100,000 parts to its end, and times the page and the terminal.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { eventually, launch, newWindow, shows } from './browser.js';
import { startPool, submit } from './pool.js';

const TASK_MS = 1200_000;
/** A generous limit, which a development build meets too. The test prints the real times. */
const RESPONSE_MS = 5000;

const [browser, { ana, ben }] = await Promise.all([launch(), startPool(process.argv[2])]);
after(() => browser.close().finally(() => [ana, ben].forEach((member) => member.end())));
const screen = await newWindow(browser);
const page = await screen.open(await ana.login());

test('the page of a task with 100,000 parts stays responsive', async (context) => {
  async function timed(name, step) {
    const started = performance.now();
    await step();
    const ms = Math.round(performance.now() - started);
    context.diagnostic(`${name}: ${ms} ms`);
    assert.ok(ms < RESPONSE_MS, `${name} took ${ms} ms`);
  }
  const id = await submit(ana, ['--name', 'many', '--array', '1-100000'], '[ {index} != 77777 ]');
  let largestBytes = 0;
  page.on('response', async (response) => {
    const body = await response.body().catch(() => '');
    if (response.url().includes(id)) largestBytes = Math.max(largestBytes, body.length);
  });
  await page.goto(`${ana.api}/#/tasks/${id}`);
  await eventually(async () => assert.match(await page.textContent('#task-counts'), /: [5-9]\d.\d{3} done/), TASK_MS);
  context.diagnostic(`at half time, the page said "${await page.textContent('#task-estimate')}"`);
  const halfTime = performance.now();
  await timed('the next page of parts, while the task runs', async () => {
    await page.getByRole('button', { name: 'Next' }).click();
    await shows(page, '#part-list tbody', /^Part 10 /);
  });
  await page.locator('#task-badge', { hasText: 'failed' }).waitFor({ timeout: TASK_MS });
  context.diagnostic(`the task ended ${Math.round((performance.now() - halfTime) / 1000)} s later`);

  await timed('loading the whole page', async () => {
    await page.reload();
    await shows(page, '#task-failure', /^Part 77776 \(input 77777\) on \w+ exited with code 1/);
  });
  await shows(page, '#task-counts', /^100.000 parts: 99.999 done, 1 failed$/);
  await timed('finding the failed part', async () => {
    await page.getByLabel('State of the parts').selectOption('failed');
    await shows(page, '#part-list tbody', /^Part 77776 /);
  });
  await timed('task show', async () => assert.match(await ana.run('task', 'show', id), /100,000 parts: 99,999 done, 1 failed/));
  const drawn = await page.$$eval('#machine-rows rect', (bars) => bars.reduce((sum, bar) => sum + Number(bar.dataset.parts), 0));
  assert.equal(drawn, 100_000);
  assert.ok((await page.locator('#task-view *').count()) < 3000);
  assert.ok(largestBytes < 1e6, `a response had ${largestBytes} bytes`);
  assert.deepEqual(screen.complaints, []);
});
