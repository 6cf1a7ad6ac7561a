// node explorer.test.js PROGRAM: a stranger with a phone reads the front page of a launched network, joins, and finds their node,
// payment and vote. The later tests change the gateway's answers in the browser, to show faults.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { eventually, isAccessible, launch, newWindow, shows, tableRows } from './browser.js';
import { joinFrom, launchNetwork } from './launched.js';

const PHONE = { width: 360, height: 740 };
const NAME = '<img src=//a.test> Lab';
const CONTACT = 'javascript:alert(1) https://a.test/';
const MEMO = '<a href="//a.test">lunch</a>';
const TITLE = '<script>alert(1)</script> Meet on Fridays';
const REASON = `<b>${'w'.repeat(200)}</b>`;

const [program] = process.argv.slice(2);
const [browser, { founder, url }] = await Promise.all([launch(), launchNetwork(program)]);
const screen = await newWindow(browser, { viewport: PHONE, isGateway: true });
const page = await screen.open(url);
const get = async (path) => (await fetch(`${url}v1/${path}`)).json();
const founderAccount = (await get('nodes/1')).account;
let stranger;
after(() => browser.close().finally(() => [founder, stranger].forEach((node) => node?.end())));

const follow = (name) => page.getByRole('main').getByRole('link', { name, exact: true }).first().click();

async function search(text) {
  await page.getByRole('searchbox').fill(text);
  await page.keyboard.press('Enter');
}

/** Asserts that the page fits the phone, and that no user's words have become an element or a link. */
async function isSound() {
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), PHONE.width, page.url());
  assert.equal(await page.locator('main :is(img, script, a:not([href^="#"]), a bdi, bdi *)').count(), 0, page.url());
}

/** Opens the explorer in a window with its own clock. `prepare` may intercept its requests. */
async function openWith(context, hash, prepare) {
  const own = await newWindow(browser, { isGateway: true });
  context.after(() => own.context.close());
  await own.context.clock.install();
  await prepare?.(own.context);
  return { ...own, tab: await own.open(`${url}explorer${hash}`) };
}

/** Rewrites the text of the answers whose URL matches. */
const rewrite = (context, pattern, change) => context.route(pattern, async (route) => {
  const response = await route.fetch();
  await route.fulfill({ response, body: change(await response.text()) });
});

test('the first screen of a phone says what this is, its health and a first command', async () => {
  await shows(page, '#verdict', /The chain is running/);
  let bottom = 0;
  for (const selector of ['.pitch', '#verdict', '#join > .command']) {
    const { y, height } = await page.locator(selector).boundingBox();
    assert.ok(y >= bottom && y + height <= PHONE.height, selector);
    bottom = y + height;
  }
  await shows(page, 'main', /network add harbour http\S+#\w+.*What joining does to your machine.*sandbox.*Get the program/s);
  assert.doesNotMatch(await page.textContent('main'), /Models|Programs|last event|no data/);
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), PHONE.width);
  await isAccessible(page);
});

test('the stranger joins with that command, and the search finds the new node at once', async () => {
  stranger = await joinFrom(program, page);
  await search((await get('nodes/2')).peer_id);
  await shows(page, 'h1', /^Node 2$/);
  assert.equal(page.url(), `${url}explorer#node/2`);
  await shows(page, 'footer', /trusts this gateway.*command checks/);

  await stranger.run('node', 'profile', '--name', NAME, '--contact', CONTACT);
  await search('nobody');
  await shows(page, 'main', /Nothing on the ledger matches/);
  await search(NAME);
  await shows(page, '.fields-list', /Name<img src=\/\/a.test> LabContactjavascript:alert\(1\) https:\/\/a.test\/RegionKenya/);
  await isSound();
  await isAccessible(page);
});

test('the account leads to the payment and its block', async () => {
  await stranger.run('wallet', 'send', '1.000001', founderAccount, '--memo', MEMO);
  await eventually(async () => assert.match(JSON.stringify(await get(`accounts/${stranger.account}/history`)), /lunch/));
  await follow(stranger.account);
  await shows(page, '[aria-label=History]', /Sentto ftns1\S+: <a href="\/\/a.test">lunch<\/a>-1\.000001/);
  await shows(page, '.fields-list', /Nodenode 2 <img/);
  await isSound();
  await isAccessible(page);

  await follow('Sent');
  await shows(page, '.record', new RegExp(`From${stranger.account}To${founderAccount}Amount1\\.000001 FTNSMemo<a href`));
  await isSound();
  const id = page.url().split('/').at(-1);
  await page.locator('main a[href^="#block/"]').click();
  await shows(page, '[aria-label=Transactions]', new RegExp(id));
  await isSound();
  await search(id);
  await shows(page, '.title', /Transaction \w{8}final/);
});

test('the account leads to the vote and its proposal', async () => {
  await founder.run('gov', 'propose', 'text', TITLE, '--description', 'First line\n<i>Second</i>\u202e');
  await eventually(() => stranger.run('gov', 'vote', '1', 'no', '--reason', REASON));
  await eventually(async () => assert.equal((await get('proposals/1/votes')).length, 1));
  await page.goto(`${url}explorer#account/${stranger.account}`);
  await follow('Vote');
  await follow('proposal 1');
  await shows(page, '.about', /^<script>alert\(1\)<\/script> Meet on FridaysFirst line\n<i>Second<\/i>\\u202e/);
  await shows(page, '[aria-label="Result so far"]', /no[\d.]+ FTNS100\s%.*below the quorum.*The mark is the quorum/);
  const [[voter, choice]] = await tableRows(page, 'table[aria-label=Votes]');
  assert.ok(voter.startsWith(stranger.account.slice(0, 10)) && voter.endsWith(REASON) && choice === 'no', voter);
  await isSound();
  await isAccessible(page);
});

test('every other page fits the phone, and the explorer asks only its gateway', async () => {
  await founder.run('node', 'profile', '--name', 'Harbour');
  await page.reload();
  for (const [hash, words] of [
    ['blocks', /node 1 Harbour/], ['proposals', /1\. <script>/], ['validators', /node 1 Harbour\d/], ['validator/1', /Signed blocks[1-9].*Missed blocks0.*Bonded stake/],
    ['nodes', /node 1 Harbourvalidatoronline.*node 2 <img/], ['carbon', /no paid work.*Kenya/], ['search?text=1', /Block 1Proposal 1<script>.*Validator 1HarbourNode 1/],
    ['block/999999999', /does not exist yet/], ['proposal/99', /^ProposalsNot found/], [`transaction/${'0'.repeat(64)}`, /not found/], ['block/../../status', /Page not found/],
    ['', /Newest block.*run by one party.*Newest blocks.*Open proposals.*Validators/],
  ]) {
    await page.goto(`${url}explorer#${hash}`);
    await eventually(async () => assert.match((await page.textContent('main')).replace(/\n\s*/g, ''), words));
    await isSound();
  }
  await isAccessible(page);
  assert.deepEqual(screen.requests.filter((request) => !request.startsWith(url)), []);
  assert.deepEqual(screen.complaints.filter((complaint) => !/status of (404|429)/.test(complaint)), []);
});

test('lists go on from page to page', async (context) => {
  // Short pages stand for long lists.
  const { tab } = await openWith(context, '', (window) => window.route(/\/(blocks|nodes|history)\?limit=25/, (route) =>
    route.continue({ url: route.request().url().replace('limit=25', 'limit=1') })));
  for (const [hash, next, first] of [['blocks', 'Older', 'Newest'], ['nodes', 'Next', 'First page'], [`account/${stranger.account}`, 'Older', 'Newest']]) {
    await tab.goto(`${url}explorer#${hash}`);
    const link = tab.getByRole('link', { name: next, exact: true });
    await link.waitFor();
    const before = await tab.getAttribute('tbody a', 'href');
    await link.click();
    await tab.getByRole('link', { name: first, exact: true }).waitFor();
    assert.notEqual(await tab.getAttribute('tbody a', 'href'), before, hash);
  }
});

test('an amount beyond 2^53 is exact', async (context) => {
  const { tab } = await openWith(context, `#account/${stranger.account}`, (window) =>
    rewrite(window, /\/accounts\//, (text) => text.replace(/"balance_uftns":\s*\d+/g, '"balance_uftns":18446744073709551615')));
  await shows(tab, '.tiles', /Balance18446744073709\.551615 FTNS/);
  await shows(tab, 'tbody', /18446744073709\.551615/);
});

test('pages say that their blocks were pruned', async (context) => {
  const { tab } = await openWith(context, '#block/2', async (window) => {
    await rewrite(window, /\/v1\//, (text) => text.replace(/"complete_from":\s*\d+/, '"complete_from":3'));
    await window.route(/\/v1\/blocks\/2\?/, (route) => route.fulfill({ status: 404, json: { detail: 'no such block' } }));
  });
  for (const [hash, words] of [['block/2', 'An archive node'], ['blocks', 'The list ends'], [`account/${stranger.account}`, 'Older rows'], [`transaction/${'0'.repeat(64)}`, 'It cannot show']]) {
    await tab.goto(`${url}explorer#${hash}`);
    await shows(tab, '.record', new RegExp(`pruned the blocks before 3, or never downloaded them. ${words}`));
  }
});

test('an unreachable gateway, or one that repeats itself, does not look healthy', async (context) => {
  const { tab, context: window } = await openWith(context, '#block/1');
  const becomes = (words) => eventually(async () => {
    await window.clock.fastForward(11_000);
    await eventually(async () => assert.match(await tab.textContent('#health'), words), 300);
  });
  await shows(tab, '#health[data-severity=none]', /The chain is running/);

  await window.route(/\/v1\//, (route) => route.abort());
  await becomes(/No response/);
  await tab.locator('body[data-stale] #health[data-severity=fail]').waitFor();
  await window.unroute(/\/v1\//);
  await becomes(/The chain is running/);

  const json = await get('chain');
  await window.route(/\/v1\/chain/, (route) => route.fulfill({ json }));
  await becomes(/Out of date/);
  await tab.locator('body[data-stale]').waitFor();
});

test('after a 429 the page waits as long as it is told, and a hidden page asks nothing', async (context) => {
  const { tab, context: window, requests } = await openWith(context, '#nodes', (own) =>
    own.route(/\/v1\/nodes/, (route) => route.fulfill({ status: 429, headers: { 'retry-after': '60' }, json: {} }), { times: 1 }));
  /** Lets some of the page's time pass, and asserts that it has sent no request. */
  async function staysQuiet() {
    const before = requests.length;
    await window.clock.runFor(12_000);
    await tab.evaluate(() => fetch('heartbeat.txt'));
    assert.deepEqual(requests.slice(before), [`${url}heartbeat.txt`]);
  }

  await shows(tab, '#health', /busy/);
  await staysQuiet();
  await tab.evaluate(() => Object.defineProperty(document, 'hidden', { value: true }));
  await window.clock.fastForward(60_000);
  await shows(tab, '.record', /node 2/);
  await staysQuiet();
});

test('the explorer works below a reverse proxy’s path', async (context) => {
  const { tab, requests } = await openWith(context, '', (window) => window.route(/\/below\//, async (route) =>
    route.fulfill({ response: await route.fetch({ url: route.request().url().replace('/below/', '/') }) })));
  await shows(tab, '.record', /Newest blocks/);
  const before = requests.length;
  await tab.goto(`${url}below/explorer#node/2`);
  await shows(tab, '.record', /Kenya/);
  assert.deepEqual(requests.slice(before).filter((request) => !request.startsWith(`${url}below/`)), []);
});

test('the dashboard opens the same pages under the same links', async () => {
  const dashboard = await newWindow(browser);
  const tab = await dashboard.open((await stranger.login()).replace('#token', '#/ledger?token'));
  await tab.locator('#movement-list').getByRole('link', { name: 'Sent' }).click();
  await shows(tab, '#record-view', /Amount1\.000001 FTNSMemo<a href/);
  await tab.goto(`${stranger.api}/#proposal/1`);
  await tab.locator('#record-view').getByRole('button', { name: 'Vote on 1' }).waitFor();
  assert.deepEqual(dashboard.complaints, []);
});
