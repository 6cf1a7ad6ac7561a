// Adds a cell to a notebook in JupyterLab, runs it and saves the notebook. Prints the cells that the notebook had before.
// The arguments are the notebook's URL, the cell's code, and words that must appear on the page after it has run.

import { launch } from '../../../page/browser.js';

const [url, code, words] = process.argv.slice(2);
const browser = await launch();
const page = await browser.newPage({ viewport: { width: 1440, height: 2000 } });
page.setDefaultTimeout(180000);

await page.goto(url);
await page.getByText('Python 3 (ipykernel) | Idle').waitFor();
const cells = page.locator('.jp-Notebook .cm-content');
console.log((await cells.allInnerTexts()).join('\n'));

await cells.last().fill(code);
await page.keyboard.press('Shift+Enter');
await page.locator('.jp-OutputArea-output, .jp-Dialog', { hasText: words }).first().waitFor();
if (await page.locator('.jp-Dialog').count()) await page.keyboard.press('Enter');

const isSave = (response) => response.request().method() === 'PUT' && response.url().includes('/api/contents/') && response.ok();
await cells.last().click();
await Promise.all([page.waitForResponse(isSave), page.keyboard.press('Control+s')]);
await browser.close();
