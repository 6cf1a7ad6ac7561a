// node one-party.test.js URL: needs the API of node 1 of a public test network that one party runs.

import { after, test } from 'node:test';
import { launch, newWindow, shows } from './browser.js';

const [url] = process.argv.slice(2);
const browser = await launch();
after(() => browser.close());

test('the header says that one party runs the network', async () => {
  const screen = await newWindow(browser);
  await shows(await screen.open(url), '#who', /^node 1 · run by one party$/);
});
