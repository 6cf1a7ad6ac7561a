// The scene for the Ledger page: paid tasks between countries, on a local testnet of at least three validators.
// Node 1 is in the United States, node 2 in Germany and node 3 in Kenya.
// The demo of `testnet up` makes the last node lie, so use at least four nodes there.

import assert from 'node:assert/strict';
import { eventually } from './browser.js';

/** Bangladesh is a vulnerable country, so Bob pays no premium. Only the work in Kenya saves emissions. */
const TASKS = [
  { key: 'alice', country: 'Germany', host: 3, grid: 'Kenya', purpose: 'climate-science', rounds: 300, verify: 'never' },
  { key: 'bob', country: 'Bangladesh', host: 3, grid: 'Kenya', purpose: 'education', rounds: 170, verify: 'never' },
  { key: 'bob', country: 'Bangladesh', host: 2, grid: 'Germany', purpose: 'climate-science', rounds: 60, verify: 'never' },
  { key: 'carol', country: 'Germany', host: 2, grid: 'Germany', purpose: 'luxury', rounds: 110, verify: 'always' },
];

const json = async (net, ...words) => JSON.parse((await net.run(...words)).stdout);

/** Attests that node 3 is in Kenya. The validators are the reviewers, and a majority of the others must agree. */
async function attestKenya(net) {
  const keyOf = (node) => `${node.data_dir}/keys/account.key`;
  await net.run('market', 'carbon', 'declare', 'region', 'KE', '--evidence', 'ab'.repeat(32), '--key', keyOf(net.nodes[2]));
  const { needed } = await json(net, 'market', 'carbon', 'show', 'node:3');
  const reviewers = net.nodes.filter((_, place) => place !== 2).slice(0, needed);
  for (const node of reviewers) await net.run('gov', 'carbon', 'attest', 'node:3', 'region', 'KE', '--key', keyOf(node));
}

async function runTask(net, task) {
  const options = ['--host', task.host, '--purpose', task.purpose, '--verify', task.verify, '--key', task.key];
  const started = await json(net, 'run', 'builtin:toolbox', '--detach', '--text', 'x', ...options, '--', 'spin', task.rounds);
  return eventually(async () => {
    const status = await net.get(`/v1/tasks/${started.task.id}`);
    assert.ok(status.is_settled && status.bill.paid_parts === 1, `the task is ${status.state}: ${status.reason}`);
    return { ...task, payer: status.payer, bill: status.bill };
  });
}

/** Runs the tasks through node 1, and lets Alice stake 20 FTNS. Returns each task with its payer's account and its bill. */
export async function runPaidWork(net) {
  await Promise.all([attestKenya(net), net.run('wallet', 'stake', 'add', '20', '--role', 'host', '--key', 'alice')]);
  const done = [];
  for (const task of TASKS) done.push(await runTask(net, task));
  return done;
}
