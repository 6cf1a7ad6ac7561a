// Adds a cell to a notebook in JupyterLab, runs it and saves the notebook. Prints the cells that the notebook had before.
// The arguments are the notebook's URL, the cell's code, and words that must appear on the page after it has run.

import { launch } from '../../../page/browser.js';

const [url, code, words] = process.argv.slice(2);
const browser = await launch();
const page = await browser.newPage({ viewport: { width: 1440, height: 2000 } });
page.setDefaultTimeout(180000);

const isNotebook = (response, method) => response.request().method() === method && /api\/contents\/[^/?]+\.ipynb(\?|$)/.test(response.url()) && response.ok();
const loaded = page.waitForResponse(async (response) => isNotebook(response, 'GET') && Boolean((await response.json()).content));
await page.goto(url);
const saved = (await (await loaded).json()).content.cells;
console.log(saved.map((cell) => cell.source).join('\n'));

// JupyterLab renders the cells one by one, and shows an empty one in an empty notebook.
const cell = (index) => page.locator(`.jp-Notebook .jp-Cell[data-windowed-list-index="${index}"] .cm-content`);
const last = Math.max(saved.length - 1, 0);
await page.getByText('Python 3 (ipykernel) | Idle').waitFor();
await cell(last).click();
await page.locator('.jp-Notebook-footer').click();
await cell(last + 1).fill(code);
await page.keyboard.press('Control+Enter');
await page.locator('.jp-OutputArea-output, .jp-Dialog', { hasText: words }).first().waitFor();
if (await page.locator('.jp-Dialog').count()) await page.locator('.jp-Dialog .jp-mod-accept').click();

await cell(last + 1).click();
const isSave = (response) => isNotebook(response, 'PUT');
await Promise.all([page.waitForResponse(isSave), page.keyboard.press('Control+s')]);
await browser.close();
