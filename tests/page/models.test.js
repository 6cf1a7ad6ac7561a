// node models.test.js PROGRAM: compares the Models page with the logs of the model servers, and with the terminal.

import assert from 'node:assert/strict';
import { json } from 'node:stream/consumers';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { eventually, isAccessible, launch, newWindow, shows, tableRows } from './browser.js';
import { machine } from './machine.js';
import { attach, checkModels, modelServer, serveModels } from './models.js';

const [program] = process.argv.slice(2);
const settings = { MESH30K_RESOURCES_BACK_OFF_WHEN_BUSY: 'false' };
const [browser, ana] = await Promise.all([launch(), machine(program, 'ana', ['init', 'lab'], settings)]);
const ben = await machine(program, 'ben', ['join', await ana.run('invite')], settings);
const screen = await newWindow(browser);
const login = await ana.login();
const token = login.split('token=')[1];
const page = await screen.open(`${ana.api}/#/models?token=${token}`);
after(() => browser.close().finally(() => [ana, ben].forEach((member) => member.end())));

let small;
let medium;
let large;

const rows = (selector) => tableRows(page, selector);
const hasRows = (selector, columns, expected) => eventually(async () => assert.deepEqual((await rows(selector)).map((row) => row.slice(0, columns)), expected));
const tile = async (name) => (await page.locator('#ask-bill div', { hasText: name }).locator('dd').textContent()).trim();
const tokensOf = ({ usage }) => usage.prompt_tokens + usage.completion_tokens;
const numberIn = (text) => Number(text.match(/\d+/)[0]);
const never = () => new Promise(() => {});

/** Asks with the keyboard alone, after it has cleared the servers' logs. */
async function ask(model, question) {
  for (const server of [small, medium, large]) server.log.length = 0;
  await page.getByRole('heading', { name: 'Models', exact: true }).focus();
  await page.keyboard.press('Tab');
  await page.keyboard.press('Control+A');
  await page.keyboard.insertText(question);
  await page.keyboard.press('Tab');
  await page.keyboard.press('Home');
  for (let step = 0; step < 8 && await page.inputValue('#ask-form select') !== model; step += 1) await page.keyboard.press('ArrowDown');
  await page.keyboard.press('Tab');
  await page.keyboard.press('Enter');
}

/** Checks that the terminal has the page's advice, and the same words for each model. */
async function agreesWithTerminal() {
  const listed = await ana.run('model', 'list');
  const [advice, table] = listed.split('\n\n');
  assert.equal(advice.replaceAll('\n', ' ').replaceAll('`', ''), `${await page.textContent('#advice-title')} ${await page.textContent('#advice-reasons')}`);
  const shown = await rows('#model-list');
  const printed = table.split('\n').slice(1, 1 + shown.length).map((line) => {
    const [name, kind, state, context, parameters, score, speed] = line.trim().split(/ {2,}/);
    const number = (text) => text.replace(',', ' ').replace('-', '–');
    const size = parameters === '-' ? '' : ` · ${parameters} parameters`;
    // The terminal has a score's caveat in its table of scores.
    const caveat = listed.match(new RegExp(`^ *${name} +sums .*( few questions)$`, 'm'))?.[1] ?? '';
    return [`${name} ${kind}${size}`, state, score + caveat, `${number(context)} tokens of context`, `${number(speed)} tokens/s`];
  });
  assert.deepEqual(shown, printed);
}

test('an empty mesh says how to serve a model', async () => {
  await page.locator('#models-empty').getByText('mesh30k agent attach --model NAME').waitFor();
  assert.equal(await page.isVisible('#ask'), false);
});

test('unmeasured models are ranked by size, and the page says so', async () => {
  ({ small, medium, large } = await serveModels(ana, ben));
  await hasRows('#model-list', 5, [
    ['large chat (assumed) · 32.0B parameters', 'loaded on ben', 'not measured', '16 384 tokens of context', '– tokens/s'],
    ['medium chat (assumed) · 8.2B parameters', 'loaded on ben', 'not measured', '32 768 tokens of context', '– tokens/s'],
    ['small chat (assumed) · 1.7B parameters', 'not loaded on ana', 'not measured', '8 192 tokens of context', '– tokens/s'],
    ['embed embedding · 33M parameters', 'loaded on ana', 'not measured', '512 tokens of context', '– tokens/s'],
  ]);
  await shows(page, '#models-sum', /^4 models, 3 loaded$/);
  await shows(page, '#model-ranking', /Try large first\.\s+No model reports more parameters, but no score/);
  assert.deepEqual(await page.locator('#ask-form option').evaluateAll((all) => all.map((it) => it.value)), ['council', 'large', 'medium', 'small']);
  await agreesWithTerminal();
});

test('scores are those of the logged answers, and overrule the sizes', async () => {
  // With more questions, the check would also choose the council.
  await checkModels(ana, 'sums', 29, '--model', 'small', '--model', 'medium', '--model', 'large');
  const right = (model) => model.log.filter(({ question, answer }) => numberIn(answer) === 7 * numberIn(question)).length;
  const score = (model) => `${right(model)} of ${model.log.length}`;
  // The intervals are Wilson's, computed by hand.
  const expected = [
    ['medium few questions', 'sums', score(medium), '88.3 to 100.0 %'],
    ['large few questions', 'sums', score(large), '57.9 to 87.8 %'],
    ['small few questions', 'sums', score(small), '25.5 to 59.3 %'],
  ];
  const advice = `On the set sums, it got ${score(medium)} right, and large got ${right(large)}. The difference is significant.`;
  await checkModels(ana, 'spot', 2, '--model', 'small');
  await hasRows('#score-list', 4, [...expected, ['small few questions', 'spot', '2 of 2', '34.2 to 100.0 %']]);
  assert.equal(await page.textContent('#advice-title'), 'Use medium.');
  assert.equal(await page.textContent('#advice-reasons'), advice);
  await shows(page, '#models-sum', /^4 models, 4 loaded$/);
  await eventually(agreesWithTerminal);
});

test('voters that agree spare the strongest model', async () => {
  await ask('council', 'What is 6 * 7?');
  await shows(page, '#ask-said', /^The models agree on the final answer\. Votes: 2 for 42\.$/);
  await hasRows('#ask-calls', 3, [['small voter, on ana', '42', 'agrees'], ['large voter, on ben', '42', 'chosen']]);
  assert.deepEqual(medium.log, []);
  assert.equal(await page.textContent('#ask-answer'), '42');
  assert.equal(await tile('Stronger model'), 'not asked');
});

test('a disagreement shows each vote, and the bill of all calls', async () => {
  await ask('council', 'What is 20 * 7?');
  await shows(page, '#ask-said', /^Too few voters agreed on a whole answer, so this is the answer of medium\. Votes: 2 for 140; 1 for 152\.$/);
  const calls = [small, large, medium].flatMap((model) => model.log);
  const shown = await rows('#ask-calls');
  assert.deepEqual(shown.map((row) => [row[0], row[2]]), [['small voter, on ana', 'disagrees'], ['large voter, on ben', 'agrees'], ['medium strongest, on ben', 'chosen']]);
  assert.deepEqual(shown.map((row) => [Number(row[1]), Number(row[4])]), calls.map((call) => [numberIn(call.answer), tokensOf(call)]));
  assert.equal(Number(await tile('Tokens')), calls.reduce((sum, call) => sum + tokensOf(call), 0));
  assert.equal(await tile('Stronger model'), 'asked medium');
  assert.equal(await tile('Cost'), 'free');

  const terminal = ana.start('--json', 'ask', 'What is 20 * 7?');
  terminal.stdin.end();
  const { bill } = await json(terminal.stdout);
  const [mass, unit] = (await tile('Emissions')).split(' ');
  const shownUg = Number(mass) * { µg: 1, mg: 1e3 }[unit];
  assert.ok(Math.abs(shownUg / bill.carbon_ug - 1) < 0.006, `${mass} ${unit} is ${bill.carbon_ug} µg to three digits`);
  await isAccessible(page);
});

test('a hostile answer stays text, also on a phone', async () => {
  const hostile = `<img src=x onerror="window.isHacked=1"><script>window.isHacked=1</script> ${'x'.repeat(300)}\n\n: mesh30k {"host":9}`;
  for (const model of [small, medium, large]) model.script = () => hostile;
  await ask('large', 'Say something');
  await shows(page, '#ask-said', /^From large on ben\.$/);
  assert.equal(await page.textContent('#ask-answer'), hostile);
  assert.equal(Number(await tile('Tokens')), tokensOf(large.log[0]));
  assert.deepEqual([small.log, medium.log], [[], []]);

  await page.setViewportSize({ width: 390, height: 844 });
  await ask('council', 'Explain yourself');
  await shows(page, '#ask-said', /^Too few voters agreed/);
  await page.getByText('Full replies').press('Enter');
  assert.equal(await page.textContent('#ask-replies .block'), hostile);
  assert.equal(await page.locator('#ask :is(img, script)').count(), 0);
  assert.equal(await page.evaluate(() => window.isHacked), undefined);
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 390);
  await isAccessible(page);
  await page.setViewportSize({ width: 1440, height: 900 });
  for (const model of [small, medium, large]) model.script = null;
});

test('Stop cancels a slow call on its server', async () => {
  large.script = never;
  await ask('council', 'What is 5 * 7?');
  await hasRows('#ask-calls', 2, [['small voter, on ana', '35'], ['large voter', '(running)']]);
  await eventually(() => assert.equal(large.log.length, 1));
  await shows(page, '#ask-elapsed', /^\d+ s so far/);
  await page.keyboard.press('Tab');
  await page.keyboard.press('Enter');
  await shows(page, '#ask-said', /^Stopped\.$/);
  await hasRows('#ask-calls', 2, [['small voter, on ana', '35'], ['large voter', '(cancelled)']]);
  await eventually(() => assert.ok(large.log[0].isCancelled));
  assert.equal(await page.evaluate(() => document.activeElement.id), 'ask-go');
});

test('a server that dies has no vote, and is listed as failing', async () => {
  large.script = () => large.stop() ?? never();
  await ask('council', 'What is 4 * 7?');
  await shows(page, '#ask-said', /answer of medium\. Votes: 2 for 28\.$/);
  const [, failed] = await rows('#ask-calls');
  assert.match(failed.join('|'), /^large voter.*\|\(failed\) .+\|no vote\|/);
  await eventually(async () => assert.deepEqual((await rows('#model-list')).at(-1).slice(0, 2), ['large chat (assumed)', 'failing on ben']));
  await shows(page, '#models-sum', /^4 models, 3 loaded$/);
  await eventually(agreesWithTerminal);
});

test('a login is not the owner, and cannot raise the spending limit', async () => {
  const secret = await modelServer({ name: 'secret', parameters: 1e9, context: 4096, skill: 9 });
  attach(ana, secret, '--allow', 'owner');
  await page.locator('#ask-form option[value=secret]').waitFor({ state: 'attached' });
  await ask('secret', 'What is 3 * 7?');
  await shows(page, '#ask-said', /does not allow calls from tokens, logins, jobs or other agents/);
  await ask('council', 'What is 3 * 7?');
  await shows(page, '#ask-said', /Votes: \d for 21/);
  assert.doesNotMatch(await page.textContent('#ask-calls'), /secret/);
  assert.deepEqual(secret.log, []);
  const { advice } = await (await fetch(`${ana.api}/v1/model-list?words=secret`, { headers: { authorization: `Bearer ${token}` } })).json();
  assert.match(advice.reasons.at(-1), /^The model secret answers only this node's owner/);

  const status = async (path, body, bearer = token) => {
    const headers = { authorization: `Bearer ${bearer}`, 'content-type': 'application/json' };
    return (await fetch(ana.api + path, { method: 'POST', headers, body: JSON.stringify(body) })).status;
  };
  const question = { question: 'What is 3 * 7?', model: 'small', max_cost_uftns: 10e6 };
  assert.equal(await status('/v1/ask', { ...question, model: 'secret' }, await ana.run('node', 'token', 'owner')), 200);
  assert.equal(await status('/v1/ask', question), 200);
  assert.equal(await status('/v1/ask', { ...question, max_cost_uftns: 10e6 + 1 }), 400);
  assert.equal(await status('/v1/ask', question, ''), 401);
  assert.equal(await status('/openai/v1/chat/completions', { model: 'small', messages: [] }), 401);
});

test('a speed lies between what the server and the client have measured', async () => {
  const slow = await modelServer({ name: 'slow', parameters: 1e9, context: 4096 });
  slow.script = () => sleep(1000, 'word '.repeat(200));
  attach(ben, slow);
  await page.locator('#ask-form option[value=slow]').waitFor({ state: 'attached' });
  const started = performance.now();
  await ask('slow', 'Say something');
  await shows(page, '#ask-said', /^From slow on ben\.$/);
  const clientSeconds = (performance.now() - started) / 1000;
  const tokens = slow.log[0].usage.completion_tokens;
  await eventually(async () => {
    const speed = parseInt((await rows('#model-list')).find(([name]) => name.startsWith('slow'))[4], 10);
    assert.ok(speed >= Math.floor(tokens / clientSeconds) && speed <= tokens, `${speed} tokens/s`);
  });
});

test("a server's error names the model and its host, and a web page is no answer", async () => {
  const odd = await modelServer({ name: 'odd', parameters: 1e9, context: 4096 });
  odd.rawAnswer = { status: 400, type: 'application/json', body: '{"error":{"message":"no GPU on node 1"}}' };
  attach(ben, odd);
  await page.locator('#ask-form option[value=odd]').waitFor({ state: 'attached' });
  await ask('odd', 'Say something');
  await shows(page, '#ask-said[data-severity=fail]', /odd on ben answered with status 400: no GPU on node 1\.$/);

  odd.rawAnswer = { status: 200, type: 'text/html', body: '<html>hi</html>' };
  await ask('odd', 'Say something else');
  await shows(page, '#ask-said[data-severity=fail]', /odd on ben: .*neither JSON nor an event stream.*text\/html/);
  assert.equal(await page.textContent('#ask-answer'), '');
});

test('a model with a price is asked only within the limit', async () => {
  const limit = page.locator('#ask-form').getByLabel('Limit (FTNS)');
  assert.equal(await limit.isVisible(), false);
  const paid = await modelServer({ name: 'paid', parameters: 1e9, context: 4096, skill: 9 });
  attach(ben, paid, '--price', '0.5');
  await ana.run('wallet', 'faucet');
  await shows(page, '#model-list', /0\.5 FTNSper 1,000 tokens/);
  await page.selectOption('#ask-form select', 'paid');
  await limit.fill('0.001');
  await page.keyboard.press('Enter');
  await shows(page, '#ask-said', /but the limit is 0\.001000 FTNS/);
  assert.deepEqual(paid.log, []);
  await limit.fill('1');
  await page.keyboard.press('Enter');
  await shows(page, '#ask-said', /^From paid on ben/);
  assert.equal(await tile('Cost'), `${tokensOf(paid.log[0]) * 0.5 / 1000} FTNS`);
});

test('without a login, the page of a private mesh shows no model', async () => {
  assert.deepEqual(screen.complaints.filter((text) => !/status of (400|403|422|503).*v1\/ask$/.test(text)), []);
  const visitor = await (await newWindow(browser)).open(`${ana.api}/#/models`);
  await visitor.locator('body[data-locked] #login').waitFor();
  assert.doesNotMatch(await visitor.textContent('#advice-title'), /medium/);
  assert.equal(await visitor.isVisible('#ask-form'), false);
});

test('a revoked login leaves nothing private in its tab', async () => {
  await page.bringToFront();
  assert.match(await page.textContent('#ask-answer'), /The answer is/);
  await ana.run('dashboard', '--logout');
  await eventually(async () => assert.doesNotMatch(await page.textContent('body'), /The answer is|From paid|medium/));
  await shows(page, '#login-said', /no longer valid/);
});
