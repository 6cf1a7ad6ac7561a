// node health.test.js PROGRAM: every view shows a killed node or a halted chain within 30 s, and its return too.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { eventually, launch, newWindow } from './browser.js';
import { freePort, machine } from './machine.js';

const LIMIT_MS = 30000;
const SETUP_MS = 180000;
/** The levels of a verdict, in the order of the metric's values. */
const LEVELS = ['ok', 'warn', 'wait', 'frozen', 'fail'];

const [program] = process.argv.slice(2);
const browser = await launch();
after(() => browser.close());

/** Opens one node's views. Returns a function that turns a level into one check for each view. */
async function viewsOf(node) {
  const page = await (await newWindow(browser)).open(await node.login());
  // `doctor` exits with 1 if the chain has halted.
  const levelOf = async (command) => JSON.parse(await node.run('--json', command).catch(({ stdout }) => stdout)).verdict.level;
  const views = {
    status: () => levelOf('status'),
    doctor: () => levelOf('doctor'),
    dashboard: async () => (await page.getAttribute('#health', 'data-severity')).replace('none', 'ok'),
    metrics: async () => LEVELS[(await (await fetch(`${node.api}/metrics`)).text()).match(/^mesh30k_health_level (\d)$/m)[1]],
  };
  return (level) => Object.entries(views).map(([name, read]) => async () => assert.equal(await read(), level, `${name} of ${node.api}`));
}

const says = (page, selector, words) => async () => assert.match(await page.textContent(selector, { timeout: 1000 }), words);

/** Runs `change`, and asserts that each check then passes within the limit. */
async function within(change, checks, ms = LIMIT_MS) {
  await change();
  await Promise.all(checks.map((check) => eventually(check, ms)));
}
const settles = (checks) => within(() => {}, checks, SETUP_MS);

/** Launches a test network with one volunteer, and opens the founder's front page and its explorer. */
async function publicNetwork(context, validators) {
  const address = `127.0.0.1:${await freePort()}`;
  const founder = await machine(program, null, ['network', 'launch', 'harbour', '--address', '127.0.0.1', '--set', `network.publish=${address}`,
    '--parameter', 'voting_ms=10s', '--parameter', 'timelock_ms=0s']);
  const [url] = founder.said.match(/http:\/\/\S+#\S+/);
  const others = [];
  for (const [, token] of [...founder.said.matchAll(/--validator (\S+)/g)].slice(0, validators - 1)) {
    others.push(await machine(program, null, ['join', url, '--validator', token]));
  }
  const volunteer = await machine(program, null, ['join', url]);
  context.after(() => [founder, ...others, volunteer].forEach((node) => node.end()));
  await settles([async () => assert.match(await founder.run('gov', 'info', 'validators'), new RegExp(` ${validators} validator`))]);

  const fetched = (words) => async () => assert.match(await (await fetch(`http://${address}/`)).text(), words);
  await settles([fetched(new RegExp(`<b>${validators + 1} of ${validators + 1}</b>`))]);
  const visitor = await newWindow(browser, { isGateway: true });
  const tab = await visitor.open(`http://${address}/`);
  const explorer = await visitor.open(`http://${address}/explorer#nodes`);
  return { founder, others, volunteer, tab, explorer, publicPage: (words) => [fetched(words), says(tab, '#verdict', words), says(explorer, '#health', words)] };
}

async function privateMesh(context, names, validators) {
  const members = [await machine(program, 'ana', ['init', 'lab'])];
  for (const name of names) members.push(await machine(program, name, ['join', await members[0].run('invite')]));
  context.after(() => members.forEach((node) => node.end()));
  await settles([async () => assert.match(await members[0].run('gov', 'info', 'validators'), new RegExp(` ${validators} validator`))]);
  return members;
}

test('public network with one validator', async (context) => {
  const { founder, volunteer, tab, explorer, publicPage } = await publicNetwork(context, 1);
  const [atFounder, atVolunteer] = [await viewsOf(founder), await viewsOf(volunteer)];
  const nodes = await (await newWindow(browser)).open(await founder.login());
  await nodes.click('#nodes-tile');
  const listed = (words) => [says(nodes, '#node-list tbody tr:nth-child(2)', words), says(explorer, 'tbody tr:nth-child(2)', words)];
  const well = [...atFounder('ok'), ...atVolunteer('ok'), ...publicPage(/The chain is running/), ...listed(/online/)];
  await settles(well);

  await within(volunteer.kill, [...listed(/offline/), says(tab, '.tiles', /1 of 2/), async () => assert.match(await founder.run('status'), /offline: node 2/)]);
  await within(() => {}, [...atFounder('ok'), ...publicPage(/The chain is running/)]);
  await within(volunteer.restart, [...well, says(tab, '.tiles', /2 of 2/)]);

  await within(founder.kill, [...atVolunteer('fail'), says(tab, '#verdict', /No response/), says(explorer, '#health', /No response/), says(nodes, '#health', /No response/)]);
  await within(founder.restart, well);
});

test('public network with three validators', async (context) => {
  const { founder, others: [second, third], volunteer, explorer, publicPage } = await publicNetwork(context, 3);
  const [atFounder, atVolunteer] = [await viewsOf(founder), await viewsOf(volunteer)];
  const everywhere = (level) => [...atFounder(level), ...atVolunteer(level)];
  const well = [...everywhere('ok'), ...publicPage(/The chain is running/)];
  await settles(well);

  const missed = [founder, volunteer].map((node) => async () => assert.match(await node.run('gov', 'info', 'validators'), /^ *3 +- +\d+ +\d+ +[1-9].*validator 3 is offline/ms));
  await within(third.kill, [...everywhere('warn'), ...publicPage(/Degraded/), says(explorer, 'tbody tr:nth-child(3)', /offline/), ...missed]);
  await within(second.kill, [...everywhere('fail'), ...publicPage(/sees no new blocks/)]);
  await within(() => [second, third].forEach((node) => node.restart()), well);
});

test('private mesh with one validator', async (context) => {
  const [ana, ben] = await privateMesh(context, ['ben'], 1);
  const atBen = await viewsOf(ben);
  await settles(atBen('ok'));
  await within(ana.kill, atBen('fail'));
  await within(ana.restart, atBen('ok'));
});

test('private mesh with three validators', async (context) => {
  const [ana, ben, cem] = await privateMesh(context, ['ben', 'cem'], 3);
  const atAna = await viewsOf(ana);
  const overview = await (await newWindow(browser)).open(await ana.login());
  await settles(atAna('ok'));
  await within(cem.kill, atAna('warn'));
  await within(cem.restart, atAna('ok'));

  await within(() => Promise.all([ben.kill(), cem.kill()]), [...atAna('fail'), says(overview, '#health-facts', /^(?!.*full service).*Offline.*ben.*cem/s)]);
  await within(() => [ben, cem].forEach((node) => node.restart()), atAna('ok'));
});
