// Helpers that run commands against one node of a running local network, by default the first.

import { execFile, spawn } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { createInterface } from 'node:readline';
import { promisify } from 'node:util';

export function network(program, folder, index = 0) {
  const { nodes } = JSON.parse(readFileSync(`${folder}/layout.json`));
  const api = `http://${nodes[index].api}`;
  const flags = ['--api', api, '--keys', `${folder}/keys`, '--passphrase-file', `${folder}/passphrase`, '--json'];
  const env = { PATH: process.env.PATH, HOME: folder };
  const children = [];
  const end = () => children.forEach((child) => child.kill('SIGKILL'));
  process.on('exit', end);

  function start(...words) {
    children.push(spawn(program, [...flags, ...words], { env, stdio: ['ignore', 'pipe', 'inherit'] }));
    return children.at(-1);
  }

  async function dashboard(...keys) {
    const { stdout } = start('dashboard', ...keys.flatMap((key) => ['--key', key]));
    for await (const line of createInterface(stdout)) return JSON.parse(line).url;
    throw new Error('the dashboard exited without printing a URL');
  }

  const run = (...words) => promisify(execFile)(program, [...flags, ...words], { env });
  let login;
  /** Returns the header of a dashboard login. */
  async function authorization() {
    login ??= JSON.parse((await run('dashboard')).stdout).url.split('token=')[1];
    return { authorization: `Bearer ${login}` };
  }

  return {
    api, nodes, start, dashboard, end, run, authorization,
    get: async (path) => (await fetch(api + path, { headers: await authorization() })).json(),
  };
}
