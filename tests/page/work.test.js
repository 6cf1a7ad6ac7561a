// node work.test.js PROGRAM: compares the Overview and the task pages with the jobs' own logs, and with the terminal.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { eventually, isAccessibleAndFitsPhone, launch, newWindow, shows, tableRows } from './browser.js';
import { startPool, submit } from './pool.js';

const PARTS = 14;
/** The difference that is allowed between a time on the page and the same time in a job's log. */
const SLACK_MS = 1500;

const [browser, { ana, ben, signals, signal }] = await Promise.all([launch(), startPool(process.argv[2])]);
after(() => browser.close().finally(() => [ana, ben].forEach((member) => member.end())));
const screen = await newWindow(browser);
const login = await ana.login();
const page = await screen.open(login);
const authorization = `Bearer ${login.split('token=')[1]}`;
const get = async (path) => (await fetch(ana.api + path, { headers: { authorization } })).json();

// Each part logs its start, and waits for its signal while `dd` holds 20 MiB. It fails if it is marked as bad, unless the cause was fixed.
const sweep = await submit(ana, ['--name', 'sweep', '--array', `1-${PARTS}`], `
  echo "start $(date +%s%3N)"; mkdir -p out; echo 0.5 > out/loss.csv
  dd if=/dev/zero bs=20M count=1 2>/dev/null | until [ -e ${signals}/{index} ] || [ -e ${signals}/all ]; do sleep 0.1; done
  echo "end $(date +%s%3N)"
  [ ! -e ${signals}/bad-{index} ] || [ -e ${signals}/fixed ] || { seq 20000 >&2; echo '<b>loss is NaN</b>' >&2; exit 7; }`);

/** Returns each part's state and times, according to its own log alone. */
async function logged() {
  const readLog = async (part, stream) => (await get(`/v1/tasks/${sweep}/parts/${part}/log?stream=${stream}`)).data.text;
  return Promise.all(Array.from({ length: PARTS }, async (_, part) => {
    const stdout = await readLog(part, 'stdout');
    const [start, end] = ['start', 'end'].map((word) => Number(stdout.match(new RegExp(`${word} (\\d+)`))?.[1] ?? 0));
    const hasFailed = Boolean(await readLog(part, 'stderr'));
    return { part, start, end, state: hasFailed ? 'failed' : end ? 'done' : start ? 'running' : 'queued' };
  }));
}

const inState = (parts, state) => parts.filter((part) => part.state === state);
const counted = (parts) => ['done', 'failed', 'running', 'queued'].filter((state) => inState(parts, state).length)
  .map((state) => `${inState(parts, state).length} ${state}`).join(', ');

/** Presses Tab until the focus is on the element with this text, and then presses Enter. */
async function pressByKeyboard(name) {
  for (let stops = 0; (await page.evaluate(() => document.activeElement.textContent)) !== name; stops += 1) {
    assert.ok(stops < 100, `Tab does not lead to ${name}`);
    await page.keyboard.press('Tab');
  }
  await page.keyboard.press('Enter');
}

let parts;
let badPart;

test('the Overview says what runs, what waits and who uses the pool', async () => {
  await eventually(async () => assert.equal(counted(await logged()), `4 running, ${PARTS - 4} queued`));
  const [badInput, ...goodInputs] = inState(await logged(), 'running').map(({ part }) => part + 1);
  badPart = badInput - 1;
  // A failure is final only on a host that has delivered a success.
  signal(...goodInputs);
  await eventually(async () => assert.equal((await get(`/v1/tasks/${sweep}`)).progress.parts.done, 3));
  signal(`bad-${badInput}`, badInput);
  // Four parts run again once the released ones have ended.
  await eventually(async () => {
    parts = await logged();
    assert.match(counted(parts), /^3 done, 1 failed, 4 running/);
  });
  await submit(ana, ['--name', 'wide', '--cpus', '2'], 'true');

  await shows(page, '#tasks-tile', /1running, 1 queued, 2 in all/);
  await eventually(async () => {
    const [running, queued] = await tableRows(page, '#recent-list');
    assert.match(running.join('|'), new RegExp(`^sweep \\w+\\|running\\|${counted(parts)}( about .* left)?\\|`));
    assert.match(queued.join('|'), /^wide \w+\|queued\|waiting /);
  });
  const waiting = inState(parts, 'queued').length + 1;
  await shows(page, '#pool-sum', new RegExp(`^4 of 4 cores reserved, 0 free; 4 jobs running, ${waiting} queued$`));
  assert.deepEqual((await tableRows(page, '#pool-people'))[0].slice(0, 4), ['ana', '4', String(waiting), '4']);
  assert.match((await tableRows(page, '#pool-machines'))[1][2], /^2 of 2 \d+\.\d used, 0 free for others$/);
  assert.match(await ana.run('status'), new RegExp(`4 of 4 cores reserved, 0 free; 4 jobs running, ${waiting} queued`));
  await isAccessibleAndFitsPhone(page);
});

test('one click leads to the progress, the failure and the parts, as the terminal shows them', async () => {
  await pressByKeyboard('sweep');
  await shows(page, '#task-counts', new RegExp(`^${PARTS} parts: ${counted(parts)}$`));
  await shows(page, '#task-estimate', /^about \d+ (s|min) left$/);
  await shows(page, '#task-command', /^sh -c '.*until \[ -e .*# part 0$/s);
  const failure = `${badPart} \\(input ${badPart + 1}\\) on (ana|ben) exited with code 7`;
  await shows(page, '#task-failure', new RegExp(`^Part ${failure}\\.`));
  await shows(page, '#result-body .block', /\n20000\n<b>loss is NaN<\/b>\n$/);

  const terminal = await ana.run('task', 'show', sweep);
  assert.match(terminal, new RegExp(`^progress .* ${PARTS} parts: ${counted(parts)}\nestimate +about \\d+ (s|min).* left$`, 'm'));
  assert.match(terminal, new RegExp(`^part ${failure}\n( {2}\\| \\d+\n)+ {2}\\| <b>loss is NaN</b>$`, 'm'));

  const states = (rows) => rows.map(([name, state]) => `${name} ${state.split(' ')[0]}`);
  const expected = parts.map(({ part, state }) => `Part ${part} (input ${part + 1}) ${state}`);
  await eventually(async () => assert.deepEqual(states(await tableRows(page, '#part-list')), expected.slice(0, 10)));
  await isAccessibleAndFitsPhone(page);
  await pressByKeyboard('Next');
  await eventually(async () => assert.deepEqual(states(await tableRows(page, '#part-list')), expected.slice(10)));
});

test('the timeline has each part at the time of its own log', async () => {
  const started = parts.filter(({ start }) => start);
  await eventually(async () => {
    const { origin, spans } = await get(`/v1/tasks/${sweep}/overview`);
    assert.equal(spans.length, started.length);
    for (const { part, state, start, end } of started) {
      const span = spans.find(({ first_part: first }) => first === part);
      assert.equal(span.status, state);
      // The jobs have the lowest priority, so a busy machine delays their first line.
      assert.ok(origin + span.start_ms < start + SLACK_MS, `part ${part} has logged before its start`);
      assert.ok(Math.abs(origin + span.end_ms - (end || Date.now())) < SLACK_MS || !end, `part ${part} ended at ${end}: ${JSON.stringify([origin, span])}`);
    }
  }, 5000);
  const bars = await page.$$eval('#machine-rows rect', (all) => all.map((bar) => bar.textContent.split(',')[0]).sort());
  assert.deepEqual(bars, started.map(({ part, state }) => `Part ${part}: ${state}`).sort());
  await shows(page, '#machine-rows', /^ana.*2 running.*ben.*2 running/);
});

test('a running part shows its log, its files and its use of memory', async () => {
  await page.getByLabel('State of the parts').selectOption('running');
  await eventually(async () => {
    const rows = await tableRows(page, '#part-list');
    assert.equal(rows.length, 4);
    for (const [, , , , cpu, memory] of rows) {
      assert.match(cpu, /% of 1 core$/);
      assert.ok(memory.endsWith('MiB') && parseFloat(memory) >= 19, memory);
    }
  });
  const { part, start } = inState(parts, 'running').at(-1);
  await pressByKeyboard(`Part ${part} (input ${part + 1})`);
  await shows(page, '#tail-stdout pre', new RegExp(`^start ${start}\n$`));
  await shows(page, '#result-files', /loss\.csv4 B.*mesh30k task files/);
  await isAccessibleAndFitsPhone(page);
});

test('a cancelled task is retried until it is done', async () => {
  await page.getByRole('heading', { level: 1 }).focus();
  await pressByKeyboard('Cancel task');
  await shows(page, '#task-badge', /^cancelled$/);
  await shows(page, '#task-counts', new RegExp(`1 failed, 4 stopped, ${inState(parts, 'queued').length} unfinished$`));
  signal('fixed', 'all');
  await page.getByRole('heading', { level: 1 }).focus();
  await pressByKeyboard('Retry');
  await shows(page, '#task-counts', new RegExp(`^${PARTS} parts: ${PARTS} done$`));
  await shows(page, '#task-badge', /^done$/);
  await page.locator('#task-failure').waitFor({ state: 'hidden' });
  assert.equal(counted(await logged()), `${PARTS} done`);
  await shows(page, '#task-next', /^Some files are not in .* yet.*mesh30k task wait/);
  await ana.run('task', 'wait', sweep);
  await shows(page, '#task-next', /^$/);
  assert.deepEqual(screen.complaints.filter((text) => !/status of 409.*files$/.test(text)), []);
});

test('a first failure is shown while it waits for a busy host, and a cancellation keeps it', async () => {
  const id = await submit(ana, ['--array', '0-7'], `until [ -e ${signals}/crash-{index} ]; do sleep 0.1; done; echo 'no such file on node 1' >&2; exit 9`);
  const running = () => get(`/v1/tasks/${id}/parts?status=running`);
  await eventually(async () => assert.equal((await running()).length, 4));
  const [{ part }] = await running();
  signal(`crash-${part}`);

  await page.goto(`${ana.api}/#/tasks/${id}`);
  const cause = `${part} \\(input ${part}\\) needs an attempt on another host, because the one on (ana|ben) exited with code 9`;
  await shows(page, '#task-failure', new RegExp(`^Part ${cause}\\.`));
  await shows(page, '#task-counts', /queued \(1 failed once\)$/);
  assert.match(await ana.run('task', 'list'), /1 failed once, \d running/);
  await page.getByRole('link', { name: 'Show its output' }).click();
  await shows(page, '#tail-stderr pre', /^no such file on node 1\n$/);
  assert.match(await ana.run('task', 'show', id), new RegExp(`^part ${cause}\n {2}\\| no such file on node 1$`, 'm'));
  await shows(page, '#timeline', /exited with code 9: no such file on node 1/);

  await page.getByRole('button', { name: 'Cancel task' }).click();
  await shows(page, '#task-badge', /^cancelled$/);
  await shows(page, '#task-counts', /^8 parts: 1 failed,/);
  await shows(page, '#result-body .block', /^no such file on node 1\n$/);
});

test("a login can repeat neither another person's job nor one that may reach the network", async () => {
  const { token } = JSON.parse(await ana.run('--json', 'node', 'token', 'add', 'bob', '--jobs'));
  const bobs = await submit({ run: (...words) => ana.runWith({ MESH30K_API: ana.api, MESH30K_API_TOKEN: token }, ...words) }, [], 'exit 1');
  const headers = { authorization, 'content-type': 'application/json' };
  assert.match(await (await fetch(`${ana.api}/v1/tasks/${bobs}/retry`, { method: 'POST', headers, body: '{"failed":true}' })).text(), /cannot repeat/);

  const id = await submit(ana, ['--local', '--allow-network'], 'exit 1');
  await page.goto(`${ana.api}/#/tasks/${id}`);
  await shows(page, '#task-next', /cannot repeat.*mesh30k task retry --failed/);
  assert.ok(await page.isHidden('#task-retry'));
  assert.match(await (await fetch(`${ana.api}/v1/tasks/${id}/retry`, { method: 'POST', headers, body: '{"failed":true}' })).text(), /cannot repeat/);
});

test('the page offers a member only what it may do', async () => {
  const bens = await screen.open((await ben.login()).replace('#token', '#/governance?token'));
  await shows(bens, '#validator-list', /ana/);
  const offered = await bens.locator('[data-order]:visible').allTextContents();
  assert.deepEqual(offered, ['Propose parameters…', 'Propose text…']);

  await bens.goto(`${ben.api}/#/tasks`);
  await bens.getByRole('button', { name: 'New task…' }).click();
  await bens.locator('#submit [name=agent]').fill('shout@nobody');
  await bens.click('#submit-go');
  await shows(bens, '#submit-said', /^No member is named nobody\.$/);
});

test('revoking the logins stops a task that one of them has retried', async () => {
  const id = await submit(ana, ['--local'], `[ -e ${signals}/stay ] || exit 1; sleep 600`);
  await page.bringToFront();
  await page.goto(`${ana.api}/#/tasks/${id}`);
  await shows(page, '#task-badge', /^failed$/);
  signal('stay');
  await page.getByRole('button', { name: 'Retry' }).click();
  await shows(page, '#task-badge', /^running$/);
  assert.match(await ana.run('dashboard', '--logout'), /cancelled 1 unfinished task/);
  await eventually(async () => assert.match(await ana.run('task', 'show', id), /the dashboard logins were revoked/));
});
