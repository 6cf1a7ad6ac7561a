// node tests/page/pictures.js PROGRAM [private|testnet|public]: saves docs/figures/page-*.png. `make pictures` runs it.
// `private` shows a busy private mesh, and `testnet` a local test network with paid work and faults.
// `public` shows the front page and the explorer of a launched network. The default is all.
// FIGURES sets another folder. Needs .tools/browser.sh, pngquant and the font Inter.

import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { ROOT, eventually, launch, newWindow, shows } from './browser.js';
import { joinFrom, launchNetwork } from './launched.js';
import { checkModels, serveModels } from './models.js';
import { network } from './network.js';
import { runPaidWork } from './paid-work.js';
import { startPool } from './pool.js';

const [program, which] = process.argv.slice(2);
const DESKTOP = { width: 1280, height: 900 };
const PHONE = { width: 390, height: 844 };
const browser = await launch();
const screen = await newWindow(browser, { viewport: DESKTOP });

async function take(name, page, { colorScheme = 'light', size = DESKTOP, part = page } = {}) {
  await page.emulateMedia({ colorScheme });
  await page.setViewportSize(size);
  await page.mouse.move(0, 0);
  await page.evaluate(() => scrollTo(0, 0));
  // Charts adapt to the new width in the next frames.
  await page.waitForTimeout(200);
  const input = await part.screenshot();
  writeFileSync(`${process.env.FIGURES ?? `${ROOT}docs/figures`}/page-${name}.png`, execFileSync('pngquant', ['--nofs', '--strip', '96', '-'], { input }));
  await page.setViewportSize(DESKTOP);
}

const visit = (page, name) => page.getByRole('navigation').getByRole('link', { name }).click();

/** Runs `scene` with a new test network and its dashboard, once the demo has finished. */
async function withTestnet(scene) {
  const home = mkdtempSync(`${tmpdir()}/mesh30k-pictures-`);
  const up = spawn(program, ['testnet', 'up', '--dir', `${home}/net`], { env: { HOME: home }, stdio: ['ignore', 'pipe', 'inherit'] });
  const ended = new Promise((resolve) => up.on('exit', resolve));
  let said = '';
  up.stdout.on('data', (text) => { said += text; });
  try {
    const url = await eventually(() => said.match(/http\S+#token=\S+/)?.[0] ?? assert.fail(said), 600_000);
    await scene(network(program, `${home}/net`), await screen.open(url));
  } finally {
    await Promise.all(screen.context.pages().map((page) => page.close()));
    up.kill('SIGINT');
    await ended;
    rmSync(home, { recursive: true });
  }
}

async function testnet(net, page) {
  await net.run('event', 'cascade');
  await shows(page, '#events-tile', /%within 10 ms, 1?\d\ss/);
  await page.locator('#countdown').waitFor({ state: 'hidden' });
  await visit(page, 'Events');
  await shows(page, '#event-body', /of \d{3} .*acted within/);
  // The tutorial has room only for the top of the page.
  const event = await page.locator('#event-body').boundingBox();
  await take('demo', page, { size: { ...DESKTOP, height: Math.ceil(event.y + event.height) + 28 } });

  await runPaidWork(net);
  await visit(page, 'Ledger');
  await shows(page, '#ledger-body', /Bangladesh/);
  await take('ledger', page, { size: { ...DESKTOP, height: 1100 } });

  await page.click('#freeze');
  await page.selectOption('[name=scope]', 'sector:1');
  await page.getByLabel('Reason').fill('A model returns invalid answers');
  await shows(page, '#order-said', /as soon as you sign/);
  await take('order', page, { part: page.locator('#order') });
  await page.keyboard.press('Escape');

  // Avoid voters, because stopping two in the same sector would take down the whole sector.
  const voters = (await net.get('/v1/mesh/tree')).sectors.flatMap((sector) => sector.voters);
  const statuses = await Promise.all(net.nodes.map(async ({ api }) => (await fetch(`http://${api}/v1/status`)).json()));
  const victims = net.nodes.filter((_, place) => !voters.includes(statuses[place].node)).slice(-2);
  // Use SIGSTOP, because the test network restarts nodes that exit.
  const pids = victims.map((node) => parseInt(readFileSync(`${node.data_dir}/lock`, 'utf8'), 10));
  pids.forEach((pid) => process.kill(pid, 'SIGSTOP'));
  try {
    await visit(page, 'Map');
    await shows(page, '#legend', /offline 150/);
    await take('map', page, { colorScheme: 'dark' });
  } finally {
    pids.forEach((pid) => process.kill(pid, 'SIGCONT'));
  }
}

/** A stand-in for training. Its time depends on the seed, and one seed fails. */
const TRAIN = `import random, sys, time
seed = int(sys.argv[2])
random.seed(seed)
weights = [random.random() for _ in range(1_000_000)]
for epoch in range(1, random.randint(7, 14)):
    time.sleep(0.4)
    print(f"epoch {epoch}: loss {2 / epoch + random.random() / 10:.3f}")
    if seed == 7 and epoch == 4:
        sys.exit("ValueError: the loss is NaN; lower the learning rate")
`;

/** Takes the pages of a private mesh with two people, a failing part, a queue and four models. */
async function lab() {
  const { ana, ben } = await startPool(program);
  const page = await screen.open(await ana.login());
  await serveModels(ana, ben);
  await checkModels(ana, 'times-tables', 30);
  await visit(page, 'Models');
  await shows(page, '#model-list', /30 of 30/);
  await page.locator('#ask-form textarea').fill('What is 15 * 7?');
  await page.click('#ask-go');
  await shows(page, '#ask-result', /105/);
  await take('models', page, { size: { ...DESKTOP, height: 1100 } });

  ben.start('agent', 'attach', 'shout', '--', 'tr', 'a-z', 'A-Z');
  await eventually(() => ana.run('run', 'shout', '--text', 'Nairobi'));
  writeFileSync(`${ana.home}/cities.txt`, 'Nairobi\nLisbon\n');
  writeFileSync(`${ana.home}/shout.plan`, `loud = agent.ask(agent="shout", input=file("cities.txt"));
    ok = human.confirm(question="Publish this?", show=loud);
    publish = file.write(from=loud, path="loud.txt", when=ok);`);
  await ana.run('plan', 'simulate', 'shout.plan');

  const train = (member, ...options) => {
    writeFileSync(`${member.home}/train.py`, TRAIN);
    return member.run('run', '--detach', '--memory', '1GiB', '--mount', 'train.py', ...options);
  };
  const sweep = await train(ana, '--name', 'seed-sweep', '--array', '1-60', '--', 'python3', 'train.py', '--seed', '{index}');
  await page.goto(`${ana.api}/#/tasks/${sweep}`);
  await eventually(async () => assert.match(await page.textContent('#task-counts'), /2\d done/), 120_000);
  await page.reload();
  await shows(page, '#result', /NaN/);
  await take('task', page, { size: { ...DESKTOP, height: 1100 } });
  await take('task-phone', page, { colorScheme: 'dark', size: PHONE });
  await train(ben, '--name', 'baseline', '--array', '11-30', '--', 'python3', 'train.py', '--seed', '{index}');
  await train(ana, '--name', 'final-model', '--after', sweep, '--', 'python3', 'train.py', '--seed', '1');
  await visit(page, 'Overview');
  await shows(page, '#pool-people', /ben/);
  await shows(page, '#recent-list', /waiting/);
  await take('overview', page, { size: { ...DESKTOP, height: 1100 } });

  await visit(page, 'Plans');
  await page.locator('#proposal-list a').click();
  await page.getByRole('option', { name: /^publish/ }).waitFor();
  await take('plan', page, { size: { width: 1100, height: 680 } });
  await page.close();
  [ana, ben].forEach(({ end }) => end());
}

/** Takes the front page and the explorer of a launched network with three nodes, some work and a vote. */
async function launched() {
  const { founder, url } = await launchNetwork(program);
  const page = await (await newWindow(browser, { viewport: DESKTOP, isGateway: true })).open(url);
  await take('front-phone', page, { size: PHONE });

  const [ben, cem] = [await joinFrom(program, page), await joinFrom(program, page)];
  await founder.run('node', 'profile', '--name', 'Harbour Lab', '--contact', 'ops@example.org');
  await ben.run('run', 'builtin:toolbox', '--remote', '--', 'spin', '100');
  await founder.run('wallet', 'send', '30000000', ben.account);
  await founder.run('wallet', 'send', '12000000', cem.account);
  await founder.run('gov', 'propose', 'parameters', 'Give voters three days', 'voting_ms=3d', '--description', 'An hour is too short for voters in other time zones.');
  await eventually(() => ben.run('gov', 'vote', '1', 'yes', '--reason', 'I missed the last two votes.'));
  await eventually(() => cem.run('gov', 'vote', '1', 'no', '--reason', 'One day would be enough.'));

  await page.goto(`${url}explorer#proposal/1`);
  await shows(page, '[aria-label=Votes]', /2 in all/);
  await take('proposal', page, { colorScheme: 'dark' });
  await page.goto(`${url}explorer`);
  await shows(page, '.record', /Newest blocks/);
  await take('explorer', page, { size: { ...DESKTOP, height: 1150 } });
  await page.close();
  [founder, ben, cem].forEach(({ end }) => end());
}

if (!which || which === 'public') await launched();
if (!which || which === 'private') await lab();
if (!which || which === 'testnet') await withTestnet(testnet);
await browser.close();
