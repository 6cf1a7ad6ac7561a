// A scene for the task pages: a private mesh of two machines with two cores each, and jobs that end when they are told to.

import { chmodSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { machine } from './machine.js';

/** Starts both machines. Jobs can read the directory `signals`, in which `signal(name)` creates a file. */
export async function startPool(program) {
  const signals = mkdtempSync(`${tmpdir()}/mesh30k-signals-`);
  chmodSync(signals, 0o755);
  process.on('exit', () => rmSync(signals, { recursive: true, force: true }));
  // Slurm's variable limits a node to two cores, however many the machine has.
  const settings = { MESH30K_RESOURCES_BACK_OFF_WHEN_BUSY: 'false', MESH30K_NATIVE_PATHS: signals, SLURM_CPUS_ON_NODE: '2' };
  const ana = await machine(program, 'ana', ['init', 'lab', '--native-jobs', 'all'], settings);
  const ben = await machine(program, 'ben', ['join', await ana.run('invite'), '--native-jobs', 'all'], settings);
  return { ana, ben, signals, signal: (...names) => names.forEach((name) => writeFileSync(`${signals}/${name}`, '')) };
}

/** Submits a shell script from a member's home directory, and returns the task's ID. */
export const submit = (member, options, script) => member.run('run', '--detach', ...options, '--', 'sh', '-c', script);
