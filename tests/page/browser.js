// Playwright helpers. They use the tools installed by .tools/browser.sh.

import assert from 'node:assert/strict';
import { existsSync } from 'node:fs';
import { createRequire } from 'node:module';
import { homedir } from 'node:os';
import { setTimeout as sleep } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';

export const ROOT = fileURLToPath(new URL('../..', import.meta.url));
export const tool = createRequire(`${process.env.XDG_CACHE_HOME ?? `${homedir()}/.cache`}/mesh30k/browser/`);
const WAIT_MS = 45000;

export async function launch() {
  const places = ['chromium', 'chromium-browser', 'google-chrome'].flatMap((name) => process.env.PATH.split(':').map((dir) => `${dir}/${name}`));
  // mesh.test stands for a reverse proxy's public name.
  const args = ['--disable-gpu', '--disable-quic', '--no-proxy-server', '--host-resolver-rules=MAP mesh.test 127.0.0.1'];
  // A page from disk has no IP address, so Chromium would treat it as public and block its requests to mesh.test.
  if (process.env.PAGE_FROM_DISK) args.push('--disable-features=BlockInsecurePrivateNetworkRequests,LocalNetworkAccessChecks');
  const browser = await tool('playwright-core').chromium.launch({ executablePath: places.find(existsSync), args });
  // Playwright says only "Page crashed". The status and the signal tell a bug in Chromium from a kill or a lack of memory.
  const tools = await browser.newBrowserCDPSession();
  tools.on('Target.targetCrashed', ({ status, errorCode }) => console.error(`a page's process ended: ${status}, code ${errorCode}`));
  await tools.send('Target.setDiscoverTargets', { discover: true });
  return browser;
}

/** Opens an isolated browser context that records its pages' requests and errors. With `isGateway`, `/` is a front page. */
export async function newWindow(browser, { isGateway = false, ...options } = {}) {
  const context = await browser.newContext({ viewport: { width: 1440, height: 900 }, reducedMotion: 'reduce', ...options });
  const [requests, complaints] = [[], []];
  context.setDefaultTimeout(WAIT_MS);
  context.on('request', (request) => requests.push(request.url()));
  context.on('weberror', (error) => complaints.push(error.error().stack));
  context.on('console', (message) => message.type() === 'error' && complaints.push(`${message.text()} ${message.location().url}`));
  // Serve the dashboard from disk, so that edits need no rebuild.
  if (process.env.PAGE_FROM_DISK) {
    const file = (url) => `${ROOT}node/server/dashboard/${new URL(url).pathname.replace(/^\/(mesh\/)?(page\/)?/, '') || 'index.html'}`;
    const served = isGateway ? /:\d+\/page\// : /:\d+\/(mesh\/)?(page\/.*|#.*)?$/;
    await context.route(served, (route) => route.fulfill({ path: file(route.request().url()) }));
    await context.route(/:\d+\/explorer(#.*)?$/, (route) => route.fulfill({ path: `${ROOT}node/server/dashboard/explorer/index.html` }));
  }
  async function open(url) {
    const page = await context.newPage();
    await page.goto(url);
    return page;
  }
  return { context, requests, complaints, open };
}

/** Retries `attempt` until it succeeds. On timeout, throws the last error. */
export async function eventually(attempt, ms = WAIT_MS) {
  for (const end = performance.now() + ms; ; await sleep(100)) {
    try {
      return await attempt();
    } catch (error) {
      if (performance.now() > end) throw error;
    }
  }
}

export const shows = (page, selector, words) => eventually(async () => assert.match(await page.textContent(selector), words));

/** Returns a table's visible cells, with one space between the lines of each. */
export const tableRows = (page, selector) => page.$$eval(`${selector} tbody tr`, (lines) => lines.map((line) =>
  [...line.cells].filter((cell) => cell.checkVisibility()).map((cell) => cell.innerText.replace(/\s+/g, ' ').trim())));

/** Asserts that axe finds no accessibility violations in the light or dark theme. */
export async function isAccessible(page) {
  if (await page.evaluate(() => !window.axe)) await page.evaluate(tool('axe-core').source);
  for (const colorScheme of ['dark', 'light']) {
    await page.emulateMedia({ colorScheme });
    // Live updates can replace elements while axe runs, so retry. A real violation persists.
    await eventually(async () => {
      const found = await page.evaluate(async () => (await axe.run({ resultTypes: ['violations'], preload: false })).violations);
      assert.deepEqual(found.flatMap(({ id, nodes }) => nodes.map((node) => `${colorScheme} ${id} ${node.html}: ${node.failureSummary}`)), []);
    }, 10000);
  }
}

/** Like `isAccessible`, and also asserts that the page does not scroll sideways on a phone. */
export async function isAccessibleAndFitsPhone(page) {
  await isAccessible(page);
  await page.setViewportSize({ width: 360, height: 740 });
  await eventually(async () => assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 360, page.url()), 5000);
  await page.setViewportSize({ width: 1440, height: 900 });
}
