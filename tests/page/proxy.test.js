// node proxy.test.js PROGRAM: creates a private mesh of one machine, and uses its dashboard behind nginx.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { isAccessible, newWindow, shows } from './browser.js';
import { click, start, work } from './console.js';
import { freePort } from './machine.js';
import { NGINX, proxy } from './nginx.js';

assert.ok(NGINX, 'this test needs nginx');
const [browser, ana] = await start(process.argv[2]);
const port = await freePort();
const outside = `http://mesh.test:${port}`;
const stopProxy = await proxy(ana.home, port, ana.api);
after(() => browser.close().finally(() => [stopProxy(), ana.end()]));

test('behind nginx under a path, everything requires a login and works', async () => {
  const screen = await newWindow(browser);
  const page = await screen.open(`${outside}/mesh/#/nodes`);
  await page.getByLabel('Or paste the URL or its token').fill('wrong');
  await click(page, 'Log in');
  await shows(page, '#login-said', /does not accept/);
  await isAccessible(page);
  await page.getByLabel('Or paste the URL or its token').fill(await ana.login('--url', `${outside}/mesh/`));
  await click(page, 'Log in');
  await shows(page, '#member-list', /ana/);
  await work(page, 'proxied');
  await click(page, 'Log out');
  await page.locator('body[data-locked] #login').waitFor();
  assert.deepEqual(screen.requests.filter((url) => !url.startsWith(`${outside}/mesh/`)), []);
  assert.deepEqual(screen.complaints.filter((text) => !text.includes('status of 401')), []);
  await page.close();
});
