// Helpers that launch a test network, and join it as a stranger who has only its front page.

import assert from 'node:assert/strict';
import { eventually } from './browser.js';
import { freePort, machine } from './machine.js';

/** The nodes must not talk to the router or the local network. */
const SETTINGS = { MESH30K_P2P_PORT_MAPPING: 'false', MESH30K_P2P_LAN_DISCOVERY: 'false' };

/**
 * Launches `harbour-testnet`, and waits for its front page. Returns the founder and the page's URL.
 * @param {string} program
 */
export async function launchNetwork(program) {
  const address = `127.0.0.1:${await freePort()}`;
  const words = ['network', 'launch', 'harbour', '--address', '127.0.0.1', '--set', `network.publish=${address}`, '--parameter', 'voting_ms=1h'];
  const founder = await machine(program, null, words, SETTINGS);
  const url = `http://${address}/`;
  await eventually(async () => assert.match(await (await fetch(url)).text(), /The chain is running/));
  return { founder, url };
}

/**
 * Runs the command that an open front page shows, and waits until the new node has its FTNS. Returns the node and its account.
 * @param {string} program @param {{ textContent(selector: string): Promise<string> }} page
 */
export async function joinFrom(program, page) {
  const [name, ...words] = (await page.textContent('#join > .command')).split(' ');
  assert.equal(name, 'mesh30k');
  const node = await machine(program, null, words, SETTINGS);
  const account = await eventually(async () => {
    const funds = JSON.parse(await node.run('--json', 'wallet', 'balance'));
    assert.ok(funds.balance_uftns > 0);
    return funds.account;
  });
  return { ...node, account };
}
