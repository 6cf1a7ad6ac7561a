// node tests/page/pictures.js PROGRAM: starts local meshes, injects faults and saves docs/figures/page-*.png.
// With a node's URL as second argument, it saves only page-30000.png, from that node's mesh.
// Needs .tools/browser.sh, pngquant and the font Inter.

import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { ROOT, eventually, launch, newWindow, shows } from './browser.js';
import { network } from './network.js';

const [program, large] = process.argv.slice(2);
const browser = await launch();
const screen = await newWindow(browser, { viewport: { width: 1440, height: 1180 } });

async function take(name, page, colorScheme, fullPage = false, part = page) {
  await page.emulateMedia({ colorScheme });
  await page.mouse.move(0, 0);
  const input = await part.screenshot({ fullPage });
  writeFileSync(`${ROOT}docs/figures/page-${name}.png`, execFileSync('pngquant', ['--nofs', '--strip', '192', '-'], { input }));
}

/** Runs `scene` with a new mesh and a function that returns the dashboard's URL once the demo has finished. */
async function withMesh(size, scene) {
  const home = mkdtempSync(`${tmpdir()}/mesh30k-pictures-`);
  const up = spawn(program, ['testnet', 'up', '--dir', `${home}/net`, ...size], { env: { HOME: home }, stdio: ['ignore', 'pipe', 'inherit'] });
  const ended = new Promise((resolve) => up.on('exit', resolve));
  let said = '';
  up.stdout.on('data', (text) => { said += text; });
  try {
    const net = await eventually(() => network(program, `${home}/net`));
    await scene(net, () => eventually(() => said.match(/http\S+#token=\w+/)?.[0] ?? assert.fail(said), 600_000));
  } finally {
    await Promise.all(screen.context.pages().map((page) => page.close()));
    up.kill('SIGINT');
    await ended;
    rmSync(home, { recursive: true });
  }
}

async function usual(net, dashboard) {
  await eventually(() => fetch(net.api));
  const page = await screen.open(net.api);
  await shows(page, '#mesh-sum', /^[1-9]/);
  await take('first-minute', page, 'light');
  await page.goto(await dashboard());
  await net.run('event', 'cascade');
  await net.run('gov', 'propose', 'More time to get ready', 'hold_margin_ms=250', '--key', 'alice');
  await net.run('gov', 'vote', '2', 'yes', '--key', 'bob');
  await shows(page, '#votes', /% yes/);
  await take('dark', page, 'dark');
  await take('light', page, 'light', true);

  await page.setViewportSize({ width: 390, height: 1300 });
  await eventually(async () => assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 390));
  await take('phone', page, 'dark');
  await page.setViewportSize({ width: 1440, height: 800 });
  await page.click('#freeze');
  await page.selectOption('[name=scope]', 'sector:1');
  await page.getByLabel('Reason').fill('A model returns invalid answers');
  await shows(page, '#order-said', /as soon as you sign/);
  await take('order', page, 'light', false, page.locator('dialog'));
  await page.click('#order-go');
  await shows(page, '#legend', /frozen/);
  await page.locator('dialog').waitFor({ state: 'hidden' });
  await shows(page, '#notice', /^$/);
  await take('frozen', page, 'dark');
  await net.run('thaw', '--scope', 'sector:1', '--reason', 'fixed');
  await shows(page, '#mesh-sum', /^600 of 600/);

  // Avoid voters, because stopping two in the same sector would take down the whole sector.
  const voters = (await net.get('/v1/mesh/tree')).sectors.flatMap((sector) => sector.voters);
  const statuses = await Promise.all(net.nodes.map(async ({ api }) => (await fetch(`http://${api}/v1/status`)).json()));
  const victims = net.nodes.filter((_, place) => !voters.includes(statuses[place].node)).slice(-2);
  // Use SIGSTOP, because the test network restarts nodes that exit.
  const pids = victims.map((node) => parseInt(readFileSync(`${node.data_dir}/lock`, 'utf8'), 10));
  pids.forEach((pid) => process.kill(pid, 'SIGSTOP'));
  await shows(page, '#legend', /offline 150/);
  await shows(page, '#troubles', /150 of 600 agents/);
  await take('broken', page, 'light', true);
  pids.forEach((pid) => process.kill(pid, 'SIGCONT'));
}

async function small(_, dashboard) {
  const page = await screen.open(await dashboard());
  await shows(page, '#node-tiles', /5 of 5/);
  await take('small', page, 'light');
}

if (large) {
  const page = await screen.open(large);
  await shows(page, '#node-tiles', /Agents up[1-9]/);
  await take('30000', page, 'dark');
} else {
  await withMesh([], usual);
  await withMesh(['--nodes', '1', '--agents', '5'], small);
}
await browser.close();
