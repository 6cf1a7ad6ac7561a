// node operators.test.js PROGRAM FOLDER: a network of 5 agents in which `operator` and `alice` must both sign.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { after, test } from 'node:test';
import { launch, newWindow, shows } from './browser.js';
import { network } from './network.js';

const [program, folder] = process.argv.slice(2);
const net = network(program, folder);
const [browser, ...urls] = await Promise.all([launch(), net.dashboard('operator'), net.dashboard('alice')]);
const [first, second] = await Promise.all(urls.map((await newWindow(browser)).open));
after(() => browser.close().finally(net.end));

async function begin(button) {
  await first.getByRole('button', { name: button }).click();
  await shows(first, '#order-effect', /5 agents.*2 operators must sign/);
  if (button === 'Freeze…') await shows(first, '#order-effect', /Jobs are paused until the thaw/);
  await first.getByLabel('Reason').fill('drill');
  await shows(first, '#order-said', /1 more must sign/);
  const [download] = await Promise.all([first.waitForEvent('download'), first.click('#order-go')]);
  await shows(first, '#order-said', /Not in force yet/);
  await first.keyboard.press('Escape');
  return download.path();
}

async function offer(page, file, answer) {
  await page.keyboard.press('Escape');
  await page.getByRole('button', { name: 'Freeze…' }).click();
  await page.getByRole('button', { name: 'Sign a received file…' }).click();
  await page.getByLabel('File', { exact: true }).setInputFiles(file);
  await shows(page, '#order-said', answer);
}

test('a freeze is co-signed in a second dashboard, and a thaw in the CLI', async () => {
  for (const page of [first, second]) await shows(page, '#mesh-sum', /^5 of 5/);
  const freeze = await begin('Freeze…');
  await offer(second, `${folder}/layout.json`, /not a freeze or thaw command/);
  const hex = (text) => Buffer.from(text).toString('hex');
  const forged = Buffer.from(readFileSync(freeze, 'utf8').replace(hex('drill'), hex('grill')));
  await offer(second, { name: 'forged.json', mimeType: 'application/json', buffer: forged }, /was changed after key \w+ signed it/);
  await offer(second, freeze, /^Freeze global until .*: drill.*takes effect as soon as you sign/);
  assert.deepEqual(await net.get('/v1/freezes'), [], 'neither one signature nor a preview freezes');
  await second.click('#order-go');
  await second.locator('#order').waitFor({ state: 'hidden' });
  await shows(first, '#mesh-sum', /^0 of 5/);
  const thaw = await begin('Thaw…');
  await net.run('wallet', 'tx', 'sign', thaw, '--key', 'alice', '--yes');
  await net.run('wallet', 'tx', 'submit', thaw);
  await shows(first, '#mesh-sum', /^5 of 5/);
  await offer(second, freeze, /was already executed/);
});
