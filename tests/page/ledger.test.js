// node ledger.test.js PROGRAM FOLDER PID...: needs a new network of three validators with a long voting period.
// The expected figures are sums of the tasks' bills, and the accounts' records on the ledger.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { eventually, isAccessible, launch, newWindow, shows } from './browser.js';
import { network } from './network.js';
import { runPaidWork } from './paid-work.js';

const [program, folder, , ...otherPids] = process.argv.slice(2);
const net = network(program, folder);
const [browser, url, tasks] = await Promise.all([launch(), net.dashboard('bob', 'alice'), runPaidWork(net)]);
const screen = await newWindow(browser);
const page = await screen.open(url);
after(() => browser.close().finally(net.end));

/** The size of each unit in micrograms or millijoules. A number without one of these units is in FTNS. */
const UNITS = { µg: 1, mg: 1e3, g: 1e6, mJ: 1, J: 1e3, kJ: 1e6, Wh: 3.6e6 };

/** Asserts that the first number in `text` is `expected`, rounded to three digits, or to cents from 1 FTNS on. */
function assertFigure(text, expected, what) {
  const [, digits, unit] = text.replaceAll('\u202f', '').match(/(-?[\d.]+) ?(µg|mg|g|mJ|J|kJ|Wh)?/) ?? assert.fail(`${what}: ${text}`);
  const shown = Number(digits) * (UNITS[unit] ?? 1e6);
  const tolerance = !unit && expected >= 1e6 ? 5000 : Math.abs(expected) * 0.005;
  assert.ok(Math.abs(shown - expected) <= tolerance, `${what}: the page shows ${text}, but the ledger has ${expected}`);
}

const sum = (some, field) => some.reduce((total, { bill }) => total + bill[field], 0);
const saved = (some) => sum(some, 'baseline_ug') - sum(some, 'carbon_ug');
const energyMj = (some) => sum(some, 'energy_mj') - sum(some, 'extra_energy_mj');
/** Returns the prices that the ledger has paid a node. */
const earnedBy = async (node) => (await net.get('/v1/carbon/report')).uses.filter((row) => row.host === node).reduce((total, row) => total + row.base_uftns, 0);
const parts = (some) => `${some.length} part${some.length === 1 ? '' : 's'}`;

/** Returns a table's rows. Each cell is the list of its lines. */
const rowsOf = (id) => page.$$eval(`${id} tbody tr`, (rows) => rows.map((row) => [...row.cells].map((cell) => [...cell.children].map((line) => line.textContent))));
const factsOf = async (id) => Object.fromEntries(await page.$$eval(`${id} dt`, (names) => names.map((name) => [name.textContent, name.nextElementSibling.textContent])));

async function pressByKeyboard(name) {
  for (let stops = 0; stops < 40; stops += 1) {
    await page.keyboard.press('Tab');
    if ((await page.evaluate(() => document.activeElement.textContent)) === name) return page.keyboard.press('Enter');
  }
  assert.fail(`Tab does not lead to ${name}`);
}

async function assertTotals() {
  const tiles = await factsOf('#footprint-tiles');
  assertFigure(tiles.Cost, sum(tasks, 'cost_uftns'), 'cost');
  assertFigure(tiles['Emitted (estimate)'], sum(tasks, 'carbon_ug'), 'emitted');
  assertFigure(tiles['Saved by clean placement'], saved(tasks), 'saved');
  assertFigure(tiles['Waived for vulnerable countries'], sum(tasks, 'waived_premium_uftns'), 'waived');
}

test('the keyboard reaches the page and each period, and the totals are those of the bills', async () => {
  assert.ok(saved(tasks) > 0 && sum(tasks, 'waived_premium_uftns') > 0 && sum(tasks, 'extra_carbon_ug') > 0, JSON.stringify(tasks));
  await pressByKeyboard('Ledger');
  await shows(page, '#ledger-sum', /^4 parts in the last 24 hours/);
  await assertTotals();
  for (const [button, words] of [['7 d', /^4 parts in the last 7 days/], ['All', /^4 parts since the genesis$/]]) {
    await pressByKeyboard(button);
    await shows(page, '#ledger-sum', words);
    await assertTotals();
  }
});

test('each country, purpose and grid has the sum of its bills', async () => {
  for (const grouping of ['country', 'purpose', 'grid']) {
    const rows = await rowsOf(`#${grouping}-list`);
    assert.deepEqual(new Set(rows.map(([[name]]) => name)), new Set(tasks.map((task) => task[grouping])));
    for (const [[name, note], [emitted], [savedText], [cost], [waived]] of rows) {
      const own = tasks.filter((task) => task[grouping] === name);
      assert.equal(note, parts(own));
      assertFigure(emitted, sum(own, 'carbon_ug'), `${name} emitted`);
      assertFigure(savedText, saved(own), `${name} saved`);
      assertFigure(cost, sum(own, 'cost_uftns'), `${name} cost`);
      assertFigure(waived, sum(own, 'waived_premium_uftns'), `${name} waived`);
    }
  }
});

test('the hourly chart has the emissions and the baseline of the bills', async () => {
  const columns = await page.$$eval('#footprint-day g', (all) => all.map((column) => ({
    title: column.textContent,
    baseline: Number(column.querySelector('.baseline').getAttribute('height')),
    emitted: Number(column.querySelector('.bar-in').getAttribute('height')),
  })));
  // The tasks may have run on both sides of a full hour.
  assert.ok([1, 2].includes(columns.length), JSON.stringify(columns));
  const total = (valueOf) => columns.reduce((sum, column) => sum + valueOf(column), 0);
  const emittedUg = total(({ title }) => {
    const [, digits, unit] = title.match(/: ([\d.]+) (µg|mg|g) emitted/);
    return Number(digits) * UNITS[unit];
  });
  assertFigure(`${emittedUg} µg`, sum(tasks, 'carbon_ug'), 'emitted by hour');
  const expectedHeight = (total(({ baseline }) => baseline) * sum(tasks, 'carbon_ug')) / sum(tasks, 'baseline_ug');
  // A bar has a height of at least 1.
  assert.ok(Math.abs(total(({ emitted }) => emitted) - expectedHeight) <= 1, JSON.stringify(columns));
});

test('the sources agree with the bills', async () => {
  const sources = await factsOf('#footprint-facts');
  assertFigure(sources.Energy, energyMj(tasks), 'energy');
  assertFigure(sources.Baseline, sum(tasks, 'baseline_ug'), 'baseline');
  assertFigure(sources['Extra runs'], sum(tasks, 'extra_carbon_ug'), 'extra runs');
  assertFigure(sources.Credits, sum(tasks, 'credits_ug'), 'credits');
  assertFigure(sources.Vulnerable, await earnedBy(3), 'earned in Kenya');
  const inKenya = tasks.filter((task) => task.grid === 'Kenya');
  for (const [name, mj] of [['Renewable', sum(tasks, 'renewable_mj')], ['Location', energyMj(inKenya)]]) {
    assert.ok(Math.abs(parseFloat(sources[name]) - (100 * mj) / energyMj(tasks)) <= 1, `${name}: ${sources[name]}`);
  }
  const [measured, estimated] = sources['By hosts'].split(', ');
  assertFigure(tasks[0].bill.energy_method === 'counters' ? measured : estimated, sum(tasks, 'reported_energy_mj'), 'reported energy');
  assert.equal(sources.Intensity, '0 % live, 100 % annual average, 0 % fallback');
});

test('the signer comes first, and each account has its funds on the ledger', async () => {
  const payerOf = (key) => tasks.find((task) => task.key === key).payer;
  const carol = `${payerOf('carol').slice(0, 10)}…${payerOf('carol').slice(-5)}`;
  const owners = { bob: payerOf('bob'), alice: payerOf('alice'), [carol]: payerOf('carol'), 'node 1': 'node:1', 'node 2': 'node:2', 'node 3': 'node:3' };
  // The nodes' balances change with their fees, so the page may lag.
  await eventually(async () => {
    const rows = await rowsOf('#account-list');
    const names = rows.map(([[name]]) => name);
    assert.deepEqual(new Set(names.slice(0, 2)), new Set(['alice', 'bob']));
    assert.deepEqual(names.toSorted(), Object.keys(owners).sort());
    for (const [[name], [available], [staked], [spent], [earned], requestedCell, hostedCell] of rows) {
      const { account, node, record } = await net.get(`/v1/stakes/${owners[name]}`);
      const funds = await net.get(`/v1/accounts/${account}`);
      const requested = tasks.filter((task) => task.payer === account);
      assertFigure(available, funds.balance_uftns, `${name} available`);
      assertFigure(staked, Object.values(record.bonded).reduce((total, uftns) => total + uftns, 0), `${name} staked`);
      assertFigure(spent, sum(requested, 'cost_uftns'), `${name} spent`);
      assertFigure(earned, await earnedBy(node), `${name} earned`);
      for (const [[emitted, note], work] of [[requestedCell, requested], [hostedCell, tasks.filter((task) => task.host === node)]]) {
        if (work.length) assertFigure(emitted, sum(work, 'carbon_ug'), `${name} emitted`);
        assert.equal(note ?? emitted, work.length ? parts(work) : '–');
      }
    }
  });

  const name = await page.textContent('#account-sum');
  const own = await factsOf('#account');
  const requested = tasks.filter((task) => task.key === name);
  const { balance_uftns: balance } = await net.get(`/v1/accounts/${owners[name]}`);
  assert.equal(Math.round(parseFloat(own.Available) * 1e6), balance, 'the balance is not rounded');
  await eventually(async () => {
    const movements = await rowsOf('#movement-list');
    assert.equal(Math.round(parseFloat(movements.find((row) => row[2][0] !== '–')[2][0]) * 1e6), balance);
    assert.ok(movements.some(([, [change]]) => change.startsWith('-')), JSON.stringify(movements));
  });
  assertFigure(own.Spent, sum(requested, 'cost_uftns'), 'own cost');
  assertFigure(own['Emitted by your tasks'], sum(requested, 'carbon_ug'), 'own emissions');
  assertFigure(own['Saved by your tasks'], saved(requested), 'own savings');
  assert.equal(own['Your tasks'], parts(requested));
});

test('the last block and the leader are those of another node', async () => {
  await eventually(async () => {
    const [shown, status] = await Promise.all([factsOf('#block-facts'), fetch(`http://${net.nodes[1].api}/v1/status`).then((answer) => answer.json())]);
    assert.equal(parseInt(shown['Last final block'], 10), status.final_height);
    assert.equal(shown.Leader, `node ${status.leader}`);
    assert.equal(parseInt(shown.Mempool, 10), status.mempool);
  });
});

test('the page passes axe and fits a phone', async () => {
  await shows(page, '.countries', /Kenya/);
  await isAccessible(page);
  await page.setViewportSize({ width: 360, height: 740 });
  await eventually(async () => assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 360));
});

test('the task list has the same costs', async () => {
  await page.getByRole('navigation').getByRole('link', { name: 'Tasks' }).click();
  await eventually(async () => assert.equal((await rowsOf('#task-list')).length, tasks.length));
  const oldestFirst = (await rowsOf('#task-list')).reverse();
  for (const [index, { bill }] of tasks.entries()) assertFigure(oldestFirst[index][5][0], bill.cost_uftns, `task ${index}`);
});

test('the Governance page says which of the keys have voted, and until when', async () => {
  await net.run('gov', 'propose', 'text', 'Meet monthly', '--description', 'Online', '--key', 'carol');
  await net.run('gov', 'vote', '1', 'yes', '--key', 'bob');
  await page.getByRole('navigation').getByRole('link', { name: 'Governance' }).click();
  await shows(page, '#governance-sum', /^1 proposal needs your vote/);
  await shows(page, '#votes', /Ends in (\d+ min|1 h), on .*Your vote: (?=.*bob: yes)(?=.*alice: not voted)/);
  assert.ok(await page.getByText('needs your vote', { exact: true }).isVisible());
  await net.run('gov', 'vote', '1', 'no', '--key', 'alice');
  await shows(page, '#governance-sum', /^No proposal needs your vote/);
  await page.getByText('needs your vote', { exact: true }).waitFor({ state: 'hidden' });
  assert.deepEqual(screen.complaints, []);
});

test('while the ledger is halted, an equal proposal signs nothing and names the pending one', async () => {
  const { payer } = tasks.find((task) => task.key === 'bob');
  const nonce = async () => (await net.get(`/v1/accounts/${payer}`)).pending_nonce;
  const execute = () => fetch(new URL('/signer/execute', url), {
    method: 'POST',
    headers: { 'content-type': 'application/json', authorization: `Bearer ${url.split('=')[1]}` },
    body: JSON.stringify({ key: 'bob', order: { propose: { title: 'Once', description: '', change: 'text' } } }),
  });
  await page.getByRole('button', { name: 'Propose text…' }).click();
  await page.getByLabel('Sign as').selectOption('bob');
  await page.locator('#order [name=title]').fill('Once');
  await shows(page, '#order-said', /Voting lasts/);

  const before = await nonce();
  for (const pid of otherPids) process.kill(Number(pid), 'SIGSTOP');
  const first = execute();
  try {
    await eventually(async () => assert.equal(await nonce(), before + 1));
    await page.click('#order-go');
    await shows(page, '#order-said', /^Nothing was signed, because an equal command is pending as transaction \w+/);
    assert.ok(await page.getByLabel('Duplicate').isVisible());
    assert.equal(await nonce(), before + 1);
  } finally {
    for (const pid of otherPids) process.kill(Number(pid), 'SIGCONT');
  }
  await first;
});
