// node live.test.js PROGRAM FOLDER PID: needs a network of 24 agents with a long voting period. PID is its first node.

import assert from 'node:assert/strict';
import { after, afterEach, test } from 'node:test';
import { eventually, isAccessible, launch, newWindow, shows } from './browser.js';
import { metrics, openCrowd, play } from './crowd.js';
import { network } from './network.js';

const [program, folder, pid] = process.argv.slice(2);
const net = network(program, folder);
const [browser, url] = await Promise.all([launch(), net.dashboard('operator', 'alice')]);
const { origin } = new URL(url);
const screen = await newWindow(browser);
// Set the browser's clock a year ahead, to check that no countdown depends on it.
await screen.context.addInitScript(() => { Date.now = () => performance.timeOrigin + performance.now() + 365 * 864e5; });
const own = await screen.open(net.api);
const page = await screen.open(url);
const visit = (name) => page.getByRole('navigation').getByRole('link', { name }).click();
afterEach(() => page.keyboard.press('Escape'));
after(() => browser.close().finally(net.end));

async function pressByKeyboard(tab, name) {
  await tab.getByRole('button', { name }).waitFor();
  await eventually(async () => {
    for (let stops = 0; stops < 60 && (await tab.evaluate(() => document.activeElement.textContent)) !== name; stops += 1) await tab.keyboard.press('Tab');
    await tab.keyboard.press('Enter');
    assert.ok(await tab.isVisible('#order'), `Tab does not lead to ${name}`);
  });
}

test('signing requires the token and the same origin', async () => {
  for (const tab of [own, page]) await shows(tab, '#mesh-sum', /^24 of 24 agents are up$/);
  assert.equal(page.url(), `${origin}/#/`);
  const authorization = `Bearer ${url.split('=')[1]}`;
  const freeze = { freeze: { scope: 'global', reason: 'theft', minutes: 1 } };
  const status = async (headers, key = 'operator', order = freeze) =>
    (await fetch(`${origin}/signer/execute`, { method: 'POST', headers: { 'content-type': 'application/json', ...headers }, body: JSON.stringify({ key, order }) })).status;
  assert.deepEqual([await status({}), await status({ authorization: `${authorization}0` })], [401, 401]);
  assert.equal(await status({ authorization, origin: net.api }), 403);
  for (const key of ['alice', 'bob']) assert.equal(await status({ authorization }, key), 422);
  assert.equal(await status({ authorization }, 'alice', { transfer: {} }), 422);
  assert.equal((await fetch(`${origin}/signer`)).status, 401);
  assert.deepEqual(await net.get('/v1/freezes'), []);
});

test('tasks, plans and events require a login, also on loopback', async () => {
  for (const name of ['tasks', 'plans', 'events']) {
    await own.goto(`${net.api}/#/${name}`);
    await shows(own, 'main > :not([hidden])', /Log in.*mesh30k dashboard/s);
  }
  await own.goto(`${net.api}/#/`);
});

test('event histogram matches the API', async () => {
  await visit('Events');
  await page.getByRole('button', { name: 'Start an event…' }).click();
  await shows(page, '#order-said', /\d+ agents act .* are expected within 10 ms of T/);
  assert.deepEqual(await net.get('/v1/events'), [], 'a preview must not start an event');
  await page.click('#order-go');
  await shows(page, '#event-body', /agents acted within 10 ms of T.*\d emulated agents.*may notice a program’s start some milliseconds late/);
  // Late answers may correct the report.
  await eventually(async () => {
    const [{ errors, selected }] = await net.get('/v1/events');
    const within = (from, to) => errors.filter((row) => (row.from_us ?? -Infinity) >= from * 1000 && (row.to_us ?? Infinity) <= to * 1000)
      .reduce((sum, row) => sum + row.count, 0);
    const wanted = (words) => {
      const [one, other] = words.replaceAll('−', '-').match(/-?\d+/g) ?? [];
      if (!one) return selected - within(-Infinity, Infinity);
      return other ? within(one, other) : words.endsWith('late') ? within(one, Infinity) : within(-Infinity, -one);
    };
    const [ranges, table, bars] = await Promise.all(['tbody th', 'td', '.value'].map((part) => page.locator(`figure ${part}`).allTextContents()));
    assert.deepEqual([table.map(Number), bars], [ranges.map(wanted), table]);
    assert.equal(table.reduce((sum, one) => sum + Number(one), 0), selected);
  });
  await page.locator('#event-list a').first().click();
  await shows(page, '#event-title', /^Event \w+$/);
  await isAccessible(page);
});

test('voting works and HTML in the title is escaped', async () => {
  await visit('Governance');
  await net.run('gov', 'propose', 'parameters', '<img src=//example.org>', 'hold_margin_ms=40', '--key', 'bob');
  await shows(page, '#votes', /1\. <img src=\/\/example.org>.*No votes yetEnds in [1-9]/);
  await page.getByRole('button', { name: 'Vote on 1' }).click();
  await page.getByLabel('Sign as').selectOption('alice');
  await page.getByLabel('Choice').selectOption('no');
  await page.getByLabel('Reason').fill('Too short');
  await shows(page, '#order-said', /hold_margin_ms.*40.*Key alice votes no.*The fee is/);
  await page.click('#order-go');
  await shows(page, '#votes', /\d+ % no.*would be rejected now.*alice: no(?!t)/);
  const { yes, no } = (await net.get('/v1/proposals/1')).tally;
  assert.ok(no > 0 && yes === 0);
  assert.equal((await net.get('/v1/proposals/1/votes'))[0].reason, 'Too short');
  await isAccessible(page);
});

/** Fills in a dialog as alice, and confirms it once the preview matches. */
async function confirm(button, fields, preview) {
  await page.getByRole('button', { name: button }).click();
  await page.getByLabel('Sign as').selectOption('alice');
  for (const [name, value] of Object.entries(fields)) {
    const field = page.locator(`#order [name=${name}]`);
    await (name === 'topic' ? field.selectOption(value) : field.fill(value));
  }
  await shows(page, '#order-said', preview);
  await page.click('#order-go');
  await page.locator('#order').waitFor({ state: 'hidden' });
}

test('proposals are previewed, opened and shown with their details', async () => {
  await page.getByRole('button', { name: 'Propose a payment…' }).click();
  for (const [label, value] of [['Title', 'Too much'], ['Account', 'operator'], ['FTNS', '9000000000000']]) {
    await page.locator('#order').getByLabel(label, { exact: true }).fill(value);
  }
  await shows(page, '#order-said[data-severity=fail]', /treasury/i);
  assert.ok(await page.isDisabled('#order-go'));
  await isAccessible(page);
  await page.keyboard.press('Escape');

  await confirm('Propose parameters…', { title: 'Margin', changes: 'hold_margin_ms=0.05 s' }, /hold_margin_ms.*50.*Proposal 1 changes the same thing/);
  await confirm('Propose a payment…', { title: 'Audit', account: 'operator', amount: '1.5' }, /1\.50* FTNS.*ordinary track/);
  await confirm('Propose text…', { title: 'Charter', description: '<b>Be kind</b>\nAlways\u202e' }, /deposits up to/);
  await shows(page, '#votes', /4\. Charter.*3\. Audit.*2\. Margin/);

  // On a local testnet, the validators are the reviewers.
  await net.run('gov', 'review', '4', 'concerns', '<i>Vague</i>', '--key', `${net.nodes[0].data_dir}/keys/account.key`);
  await page.getByText('Details of proposal 4').click();
  await shows(page, '#record-view', /<b>Be kind<\/b>\nAlways\\u202e.*ProposeraliceTrackordinary.*Deadline.*concerns.*<i>Vague<\/i>.*Turnout.*quorum/);
  await isAccessible(page);
  await visit('Governance');
});

test('a delegate votes for a key until the delegation is revoked', async () => {
  await confirm('Delegate…', { account: 'operator', topic: 'general' }, /votes for key alice on the topic general/);
  await shows(page, '#delegation-facts', /alicegeneral to operator/);
  await net.run('gov', 'vote', '4', 'yes', '--key', 'operator');
  await shows(page, '#votes', /alice: yes through operator/);
  await confirm('Revoke…', { topic: 'general' }, /No delegate votes for key alice/);
  await shows(page, '#delegation-facts', /alicenot delegated/);
  await eventually(async () => assert.doesNotMatch(await page.textContent('#votes'), /through operator/));
  await visit('Overview');
});

test('freeze and thaw by keyboard alone', async () => {
  async function order(button, reason) {
    await page.locator('#order').waitFor({ state: 'hidden' });
    await pressByKeyboard(page, button);
    await page.keyboard.type(reason);
    await shows(page, '#order-said', new RegExp(`${reason}It takes effect as soon as you sign`));
    await page.keyboard.press('Enter');
  }
  await order('Freeze…', '<b>drill</b>');
  await shows(page, '#troubles', /<b>drill<\/b>/);
  await shows(page, '#mesh-sum', /^0 of 24/);
  await isAccessible(page);
  await order('Thaw…', 'over');
  await shows(page, '#mesh-sum', /^24 of 24/);
  await eventually(async () => assert.doesNotMatch(await page.textContent('#troubles'), /drill/));
});

test("the read-only dashboard shows the complete command", async () => {
  await pressByKeyboard(own, 'Freeze…');
  await own.keyboard.type("it's a drill");
  assert.equal(await own.textContent('#order-command'), `mesh30k freeze --scope global --reason 'it'\\''s a drill' --duration 60m --api ${net.api}`);
  await isAccessible(own);
  await own.keyboard.press('Escape');
  assert.ok(await own.isHidden('#order'));
});

test('earnings of an attached agent are shown', async () => {
  net.start('agent', 'attach', 'ada', '--allow', 'anyone', '--', 'echo', 'no');

  // Work for the node itself is free, so the other node submits the task.
  const other = network(program, folder, 1);
  await eventually(() => other.run('run', 'ada', '--text', 'Is it?', '--key', 'bob'));
  await visit('Nodes');
  await shows(page, '#node-list tbody', /^node 1this node.*node 2online/);
  await shows(page, '#node-tiles', /Paid work1 task/);
  const [{ total }, { uses: [used] }] = [await net.get('/v1/earnings'), await net.get('/v1/carbon/report')];
  assert.deepEqual([total.energy_mj, total.carbon_ug], [used.energy_mj, used.carbon_ug]);
  assert.ok(total.income_uftns > 0 && total.income_uftns <= used.base_uftns, JSON.stringify([total, used]));
  // This agent reports neither fuel nor tokens.
  await visit('Ledger');
  await shows(page, '#ledger-body', /Emitted \(estimate\)– unmetered.*Unmetered1 part with unknown emissions/s);
  await shows(page, '.countries', /United States this node\d+ g/);
});

test('a plan is approved and run through the relay', async () => {
  const headers = { 'content-type': 'application/json', authorization: `Bearer ${url.split('=')[1]}` };
  const body = JSON.stringify({ name: 'relayed', source: 'ok = human.confirm(question="Go?");' });
  assert.equal((await fetch(`${origin}/v1/plans`, { method: 'POST', headers, body })).status, 403);
  const { token } = JSON.parse((await net.run('node', 'token', 'add', 'assistant')).stdout);
  const proposal = { method: 'POST', headers: { ...headers, authorization: `Bearer ${token}` }, body };
  assert.equal((await fetch(`${net.api}/v1/plans`, proposal)).status, 200);
  await visit('Plans');
  await page.getByRole('link', { name: 'relayed' }).click();
  for (const name of ['Approve', 'Run', 'yes']) await page.getByRole('button', { name, exact: true }).click();
  await shows(page, '#run-output .block', /^true/);
});

test('layout fits a phone screen', async () => {
  await page.setViewportSize({ width: 360, height: 740 });
  for (const name of ['Events', 'Overview', 'Map', 'Nodes']) {
    await visit(name);
    await eventually(async () => assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 360, name));
  }
  await isAccessible(page);
  await visit('Overview');
});

test('eight tabs load because hidden tabs release their connection', async () => {
  const tabs = [];
  // A headless browser never hides tabs, so simulate it.
  const hide = () => Object.defineProperty(document, 'hidden', { value: true }).dispatchEvent(new Event('visibilitychange'));
  while (tabs.length < 7) {
    tabs.push(await screen.open(net.api));
    await shows(tabs.at(-1), '#who', /^node 1(?!.*one party)/);
    await tabs.at(-1).evaluate(hide);
  }
  await Promise.all(tabs.map((tab) => tab.close()));
});

test('with 30,000 agents, memory stays flat over 10,000 messages', async (context) => {
  const apart = await newWindow(browser);
  const crowd = await openCrowd(apart, net.api);
  const tools = await apart.context.newCDPSession(crowd);
  await tools.send('Performance.enable');
  const kept = () => tools.send('HeapProfiler.collectGarbage').then(() => metrics(tools));
  await play(crowd, 500);
  const before = await kept();
  await play(crowd, 10000);
  const later = await kept();
  const [heap, nodes] = ['JSHeapUsedSize', 'Nodes'].map((name) => later[name] - before[name]);
  const seen = `a heap of ${before.JSHeapUsedSize} bytes grew by ${heap}, ${before.Nodes} DOM nodes by ${nodes}`;
  context.diagnostic(seen);
  assert.ok(heap < 500_000 && nodes < 1000, seen);
  await crowd.getByRole('navigation').getByRole('link', { name: 'Agents' }).click();
  await shows(crowd, '#agent-list .pager', /^1–20 of 30.000/);
  await crowd.getByLabel('Search agents').fill('29999');
  await shows(crowd, '#agent-list tbody', /^agent 29999up/);
  assert.ok((await crowd.locator('*').count()) < 2000);
  assert.deepEqual(apart.complaints, []);
  await apart.context.close();
});

test('dashboard tracks a node crash, restart and shutdown', async () => {
  // Previews are refused and retried until the mesh is ready, so ignore those errors.
  assert.deepEqual(screen.complaints.filter((text) => !/status of 422.*preview$/.test(text)), []);
  process.kill(Number(pid), 'SIGKILL');
  for (const tab of [own, page]) await shows(tab, '#troubles', /node is not responding/);
  const node = net.start('node', 'run', '--config', net.nodes[0].config, '--set', 'log.level=error');
  for (const tab of [own, page]) await shows(tab, 'body:not([data-stale]) #node-tiles', /Paid work1 task/);
  await visit('Events');
  await shows(page, '#event-body', /agents acted within 10 ms of T/);
  node.kill('SIGTERM');
  await eventually(() => assert.equal(node.exitCode, 0));
  await shows(page, '#health', /No response/);
  assert.deepEqual(screen.complaints.filter((text) => !text.startsWith('Failed to load resource')), []);
});

test('no request leaves loopback', () => {
  assert.deepEqual(new Set(screen.requests.map((request) => new URL(request).origin)), new Set([net.api, origin]));
});
