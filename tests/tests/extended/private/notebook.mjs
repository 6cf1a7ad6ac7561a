// Runs a cell in JupyterLab, and another one after the test has restarted the node. The argument is the notebook's URL.

import { existsSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';

import { launch } from '../../../page/browser.js';

const browser = await launch();
const page = await browser.newPage();
page.setDefaultTimeout(180000);

async function run(code, output) {
  await page.locator('.jp-Notebook .cm-content').last().fill(code);
  await page.keyboard.press('Shift+Enter');
  await page.locator('.jp-OutputArea-output', { hasText: output }).waitFor();
}

await page.goto(process.argv[2]);
await page.getByText('Python 3 (ipykernel) | Idle').waitFor();
await run('answer = 6 * 7; answer', '42');
console.log('restart the node now');
while (!existsSync('restarted')) await sleep(100);
// JupyterLab shows this state once it has reconnected.
await page.getByText(/ipykernel\) \| (Unknown|Idle)/).waitFor();
// Only the same kernel knows the variable.
await run('answer + 1', '43');
await browser.close();
