// node console.test.js PROGRAM: creates a private mesh of one machine, and uses it through the dashboard.

import assert from 'node:assert/strict';
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { after, test } from 'node:test';
import { ROOT, eventually, isAccessible, isAccessibleAndFitsPhone, newWindow, shows } from './browser.js';
import { call, click, start, visit, work } from './console.js';

const [browser, ana] = await start(process.argv[2]);
after(() => browser.close().finally(() => ana.end()));

const token = async () => (await ana.login()).split('token=')[1];
const assistant = ana.run('node', 'token', 'add', 'assistant', '--spend', '1');
const direct = await newWindow(browser);

test('tasks are submitted, read, reviewed and cancelled', async () => {
  const page = await direct.open(`${ana.api}/#/nodes?token=${await token()}`);
  await shows(page, '#member-list tbody', /^anathis node.*onlineoperator, validator/);
  assert.equal(page.url(), `${ana.api}/#/nodes`);
  await visit(page, 'Overview');
  await shows(page, '#overview-sum', /^Private mesh/);
  await shows(page, '#nodes-tile', /1 of 1ana must stay online/);
  assert.deepEqual(await page.locator('.summary a:visible > span').allTextContents(), ['Tasks', 'Models', 'Nodes', 'Carbon, last 24 h', 'Proposals']);
  await work(page, 'direct');
  assert.deepEqual(direct.complaints, []);
});

test('a WebAssembly program returns binary output unchanged', async () => {
  const [page] = direct.context.pages();
  const buffer = Buffer.from(Array.from({ length: 256 }, (_, byte) => byte));
  await visit(page, 'Tasks');
  await click(page, 'New task…');
  await page.getByLabel('Run a WebAssembly program').check();
  await page.getByLabel('Program', { exact: true }).setInputFiles(`${ROOT}node/tasks/sandbox/programs/toolbox.wasm`);
  await page.getByLabel('Arguments').fill('"cat"');
  await page.getByLabel('Or a file').setInputFiles({ name: 'bytes', mimeType: 'application/octet-stream', buffer });
  await isAccessible(page);
  await click(page, 'Submit');
  await shows(page, '#result', /stdout256 B, binary/);
  const [download] = await Promise.all([page.waitForEvent('download'), click(page, 'Download stdout')]);
  assert.deepEqual(readFileSync(await download.path()), buffer);

  const preview = async (bytes) => (await import('./page/archive.js')).preview(new Blob([new Uint8Array(bytes)]), 100);
  assert.equal(await page.evaluate(preview, [...Buffer.from('café\n', 'latin1')]), 'caf\ufffd\n');
  assert.equal(await page.evaluate(preview, Array(50).fill(0xff)), null);
});

test('a member votes, freezes and thaws after logging in', async () => {
  const page = await direct.open(`${ana.api}/#/governance?token=${await token()}`);
  await ana.run('gov', 'propose', 'parameters', 'More time', 'hold_margin_ms=250');
  await click(page, 'Vote on 1');
  await page.getByLabel('Choice').selectOption('yes');
  await page.click('#order-go');
  await shows(page, '#votes', /100\s%\syes/);
  for (const [button, health] of [['Freeze…', /^Frozen/], ['Thaw…', /^(?!Frozen)/]]) {
    await click(page, button);
    await page.getByLabel('Reason').fill('A drill');
    await page.click('#order-go');
    await shows(page, '#health', health);
    await page.locator('#order').waitFor({ state: 'hidden' });
  }
  await page.close();
});

/** Proposes a plan as an assistant would, with a spending token. Returns its hash. */
async function propose(plan) {
  const headers = { 'content-type': 'application/json', authorization: `Bearer ${await assistant}` };
  const answer = await (await fetch(`${ana.api}/v1/plans`, { method: 'POST', headers, body: JSON.stringify(plan) })).json();
  return answer.plan?.hash ?? assert.fail(answer.detail);
}

test('a proposed plan is reviewed, approved, run and answered, and its text stays inert', async () => {
  const [markup, escaped] = ['<img src=x>\u202e\u{e0041}', String.raw`<img src=x>\\u202e\\udb40\\udc41`];
  const source = `# ${markup}
    copy = wasm.run(program="builtin:toolbox", args=["cat"], stdin=file("in.txt"));
    gate = do() {
      ok = human.confirm(question="Publish?", show=copy);
      title = human.ask(question="Which title?");
    }
    file.write(from=copy, path="out.txt", when=gate.ok);
    last = "\${gate.title} \${copy}";`;
  const hash = await propose({ name: '<img src=x>', source, files: { 'in.txt': `${markup}\n`, 'out.txt': 'old\n' } });
  const page = await direct.open(`${ana.api}/#/?token=${await token()}`);
  await shows(page, '#plan-call', /^Waiting for you: 1 proposed plan/);
  await click(page, 'Open Plans', 'link');
  await shows(page, '#proposal-list tbody', /^<img src=x>\w{8}token “assistant”.*medium/);
  await isAccessibleAndFitsPhone(page);
  await click(page, '<img src=x>', 'link');
  await shows(page, '#plan-hash', new RegExp(`^${hash}$`));
  await shows(page, '#plan-source', new RegExp(escaped));
  await shows(page, '#write-list', new RegExp(`-old\n\\+${escaped}`));
  await shows(page, '#effect-list tbody', /conditional.*out\.txt.*medium/);
  await shows(page, '#disclosure-list tbody', /^copyFrom .*in\.txt/);
  await page.getByRole('option', { name: /file\.read, .*implied/ }).focus();
  await page.keyboard.press('ArrowDown');
  await shows(page, '#plan-graph .chosen', /^copy, wasm\.run, 1 call, low hazard, line 2, waits for .*builtin:toolbox/);
  await isAccessibleAndFitsPhone(page);

  await page.getByLabel('Budget per run').fill('2.5');
  await click(page, 'Approve');
  await shows(page, '#plan-facts', /Approved budget2\.50 FTNS/);
  await click(page, 'Run');
  await shows(page, '#questions', new RegExp(escaped));
  await shows(page, '#plan-count:not([hidden])', /^1/);
  await page.getByLabel('Your answer').filter({ visible: true }).fill('Half');
  await click(page, 'Pause');
  await page.getByLabel('Total budget').fill('3');
  await isAccessibleAndFitsPhone(page);
  await click(page, 'Resume');
  await shows(page, '#run-facts', /Budget3\.00 FTNS/);
  await click(page, 'yes');
  await page.getByRole('option', { name: /^gate\/ok, human\.confirm, done/ }).waitFor();
  await click(page, 'Send answer');
  await shows(page, '#run-badge', /^done$/);
  await shows(page, '#run-output .block', new RegExp(`^Half ${escaped}`));
  await shows(page, '#written-list', /^out\.txt$/);
  await shows(page, '#audit-list', /out\.txt/);
  await page.locator('#plan-count').waitFor({ state: 'hidden' });

  await click(page, hash.slice(0, 8), 'link');
  await click(page, 'Revoke');
  await shows(page, '#plan-badge', /^revoked$/);
  await shows(page, '#plan-cli', new RegExp(`mesh30k plan approve ${hash.slice(0, 8)}$`));
  assert.ok(await page.isHidden('#approval'));
  await page.goto(`${ana.api}/#/plans/${(await propose({ name: 'unwanted', source: 'ok = human.confirm(question="Go?");' })).slice(0, 8)}`);
  await shows(page, '#plan-count:not([hidden])', /^1/);
  await click(page, 'Reject and delete');
  await shows(page, '#plans-sum', /^1 plan, 1 run$/);
  assert.equal(await page.locator('main img').count(), 0);
  assert.doesNotMatch(await page.textContent('html'), /[\u202e\u{e0041}]/u);
  assert.deepEqual(direct.complaints, []);
  await page.close();
});

test("a plan's parameters have fields, which build the command that runs it", async () => {
  mkdirSync(`${ana.home}/job`);
  writeFileSync(`${ana.home}/job/greet.plan`, 'plan(parameters={text: {type: "text"}});\nline = "hello ${text}";');
  const { plan } = JSON.parse(await ana.run('--json', 'plan', 'simulate', 'job/greet.plan'));
  const page = await direct.open(`${ana.api}/#/plans/${plan.hash}?token=${await token()}`);
  await page.getByRole('button', { name: 'Reject', exact: true }).waitFor();
  await click(page, 'Approve');
  await page.locator('#plan-arguments [name=text]').fill('lima');
  await shows(page, '#plan-command', /--arg text=lima$/);
  assert.ok(await page.isHidden('#plan-run'));
  assert.match(await ana.run(...(await page.textContent('#plan-command .command')).split(' ').slice(1)), /hello lima/);
  await page.close();
});

test('in a graph of 1,000 steps, no steps overlap and each is below those that it needs', async () => {
  let seed = 1;
  const pick = (list) => list[(seed = (seed * 48271) % 2147483647) % list.length];
  const [steps, blocks] = [[], [null]];
  while (steps.length < 1000) {
    const [path, parent] = [`s${steps.length}`, blocks.at(-1)];
    const siblings = steps.filter((step) => step.parent === parent).map((step) => step.path);
    steps.push({ path, parent, is_implied: pick([true, false]), needs: [pick(siblings), pick(siblings)].filter(Boolean).slice(pick([0, 1, 2])) });
    if (pick([...'abcdefghij']) === 'a') blocks.push(path);
    else if (parent && pick([...'abcde']) === 'a') blocks.pop();
  }
  for (const room of [300, 900]) {
    const lay = async (input) => [...(await import('./page/layout.js')).layOut(...input).boxes].map(([path, box]) => [path, { ...box, inner: null }]);
    const boxes = new Map(await direct.context.pages()[0].evaluate(lay, [steps, room]));
    assert.equal(boxes.size, steps.length);
    const isBefore = (a, b) => a.x + a.width <= b.x || a.y + a.height <= b.y;
    for (const box of boxes.values()) {
      const { path, parent, needs } = box.step;
      const frame = boxes.get(parent);
      assert.ok(!frame || (frame.x < box.x && frame.y < box.y && box.x + box.width < frame.x + frame.width && box.y + box.height < frame.y + frame.height), path);
      assert.ok(needs.every((need) => boxes.get(need).y + boxes.get(need).height < box.y), path);
      assert.ok([...boxes.values()].every((other) => other === box || other.step.parent !== parent || isBefore(box, other) || isBefore(other, box)), path);
    }
  }
});

test('every page is accessible and fits a phone', async () => {
  const [page] = direct.context.pages();
  const task = new URL(page.url()).hash;
  await call(page, 'judge', 'One more question');
  const views = [
    ['#/', '#recent', /judge/], ['#/nodes', '#meters', /Memory/], ['#/nodes/1', '#node-agents', /shout/], ['#/agents', '#agent-list', /judge/],
    ['#/agents/shout', '#log', /\w/], ['#/tasks', '#reviews', /One more/], [task, '#result', /stdout/], ['#/events', '#event-body', /\w/],
    ['#/governance', '#validator-list', /ana/], ['#proposal/1', '#record-view', /1 vote/], ['#/map', '#legend', /up/],
  ];
  for (const [hash, selector, words] of views) {
    await page.goto(`${ana.api}/${hash}`);
    await shows(page, selector, words);
    assert.equal(await page.evaluate(() => document.activeElement.tagName), 'H1', hash);
    await isAccessibleAndFitsPhone(page);
  }
  assert.deepEqual(direct.complaints, []);
});

test('a new tab shares the login, and "Log out" ends it in all tabs', async () => {
  const [first] = direct.context.pages();
  const second = await direct.open(`${ana.api}/#/tasks`);
  await shows(second, '#task-list', /shout/);
  const loads = [];
  direct.context.on('request', (request) => request.isNavigationRequest() && loads.push(request.url()));
  await click(second, 'Log out');
  for (const tab of [first, second]) await tab.locator('body[data-locked] #login').waitFor();
  assert.equal(loads.length, 2, 'each tab reloads once');
});
