// Helpers that run one node, with the commands that a user types.

import assert from 'node:assert/strict';
import { execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { promisify } from 'node:util';
import { eventually } from './browser.js';

export async function freePort() {
  const server = createServer().listen(0, '127.0.0.1');
  await once(server, 'listening');
  const { port } = server.address();
  await once(server.close(), 'close');
  return port;
}

/**
 * Starts a node with `words` (`init`, `network launch` or `join`) in a new home directory, and waits until it is ready.
 * `name` is null on a public network, whose nodes have none.
 */
export async function machine(program, name, words, settings = {}) {
  const home = mkdtempSync(`${tmpdir()}/mesh30k-${name ?? 'node'}-`);
  const env = { PATH: process.env.PATH, HOME: home, ...settings };
  const children = [];
  const start = (...args) => children[children.push(spawn(program, args, { env, cwd: home, stdio: ['pipe', 'pipe', 'pipe'] })) - 1];
  const run = (...args) => runWith({}, ...args);
  async function runWith(variables, ...args) {
    const running = promisify(execFile)(program, args, { env: { ...env, ...variables }, cwd: home });
    // `mesh30k run` reads its stdin to the end.
    running.child.stdin.end();
    return (await running).stdout.trim();
  }
  function end() {
    children.forEach((child) => child.kill('SIGKILL'));
    rmSync(home, { recursive: true, force: true, maxRetries: 5 });
  }
  process.on('exit', end);

  const api = `127.0.0.1:${await freePort()}`;
  const flags = ['--listen', `/ip4/127.0.0.1/tcp/${await freePort()}`, '--api-listen', api];
  let node = start(...words, ...(name ? ['--name', name] : []), '--region', 'KE', ...flags);
  let said = '';
  for (const stream of [node.stdout, node.stderr]) stream.on('data', (text) => { said += text; });
  await eventually(() => assert.match(said, /Ctrl-C stops the node/));

  async function kill() {
    node.kill('SIGKILL');
    await once(node, 'exit');
  }
  /** Starts the node again, and does not wait, because it may need other nodes to become ready. */
  function restart() {
    node = start(...(words[0] === 'network' ? words : ['join']), ...flags);
    for (const stream of [node.stdout, node.stderr]) stream.resume();
  }
  return { api: `http://${api}`, home, said, kill, restart, start, run, runWith, end, login: async (...flags) => JSON.parse(await run('--json', 'dashboard', ...flags)).url };
}
