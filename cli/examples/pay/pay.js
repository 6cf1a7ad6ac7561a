// Pays through a gateway, and waits until the payment is final.
//
// docs/reference/transactions.md defines the bytes. This client checks no proofs, so it believes the gateway's "final".

import { createPrivateKey, createPublicKey, sign } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { blake3 } from '@noble/hashes/blake3.js';
import { bech32m } from '@scure/base';

const FEE_LIMIT_UFTNS = 100_000;
const VALID_MS = 600_000;

/** @type {(...parts: Uint8Array[]) => Buffer} */
const join = (...parts) => Buffer.concat(parts);
/** @type {(context: string, data: Uint8Array) => Uint8Array} */
const derive = (context, data) => blake3(data, { context: Buffer.from(context) });

/** Encodes a little-endian integer. @param {number} size @param {number | string} value @returns {Uint8Array} */
function uint(size, value) {
  const bytes = Buffer.alloc(8);
  bytes.writeBigUInt64LE(BigInt(value));
  return bytes.subarray(0, size);
}

/** @param {string} message @returns {never} */
function fail(message) {
  console.error(message);
  process.exit(1);
}

/**
 * Returns the JSON answer, or the problem of a refusal. Repeats the same request after a temporary failure.
 * @param {string} url @param {{hex: string}} [body] @returns {Promise<any>}
 */
async function call(url, body) {
  const request = body && { method: 'POST', headers: { 'Content-Type': 'application/json' }, body: JSON.stringify(body) };
  while (performance.now() < VALID_MS) {
    let delaySeconds = 1;
    try {
      const response = await fetch(url, { ...request, signal: AbortSignal.timeout(30_000) });
      if (response.status !== 429 && response.status < 500) return await response.json();
      delaySeconds = Number(response.headers.get('Retry-After') ?? 1);
    } catch (error) {
      console.error(`retrying: ${error}`);
    }
    await sleep(1000 * delaySeconds);
  }
  fail('timed out; if a transaction id is printed above, look it up before you pay again');
}

const [gateway, fingerprint, seedFile, recipient, uftns, memo = '', ...extra] = process.argv.slice(2);
if (!uftns || extra.length > 0) fail('usage: pay.js GATEWAY FINGERPRINT SEED_FILE RECIPIENT UFTNS [MEMO]');

const seed = Uint8Array.fromHex(readFileSync(seedFile, 'utf8').trim());
const key = createPrivateKey({ key: Buffer.from(seed), format: 'raw-private', asymmetricKeyType: 'ed25519' });
const publicKey = createPublicKey(key).export({ format: 'raw-public' });
const account = derive('mesh30k account v1', join(uint(1, 1), uint(4, 1), publicKey)).subarray(0, 20);
const address = bech32m.encodeFromBytes('ftns', account);
console.error(`from ${address}`);

const to = bech32m.decodeToBytes(recipient);
if (to.prefix !== 'ftns' || to.bytes.length !== 20) fail(`${recipient} is not an account address`);
const text = Buffer.from(memo);
const transfer = join(uint(1, 0), to.bytes, uint(8, uftns), uint(4, text.length), text);

const chain = await call(`${gateway}/v1/chain`);
if (chain.genesis.slice(0, 40) !== fingerprint.replaceAll(' ', '')) fail('the gateway serves a network with another fingerprint');
const sender = await call(`${gateway}/v1/accounts/${address}`);
if (sender.detail) fail(sender.detail);

const context = join(uint(1, chain.chain.length), Buffer.from(chain.chain), Uint8Array.fromHex(chain.genesis));
const limits = join(uint(8, sender.pending_nonce), uint(8, chain.now + VALID_MS), uint(8, FEE_LIMIT_UFTNS));
const transaction = join(context, account, limits, uint(1, 0), transfer); // no sponsor
const id = derive('mesh30k transaction id v1', transaction);
const signature = sign(null, derive('mesh30k transaction v2', join(context, id)), key);
// One signature, no sponsor's signatures, and no policy.
const signed = join(transaction, uint(4, 1), publicKey, signature, uint(4, 0), uint(1, 0));
console.log(id.toHex());

// Sign once and resend the same bytes. A new signature with a new nonce could pay twice.
while (true) {
  const sent = await call(`${gateway}/v1/transactions?wait_ms=10000`, { hex: signed.toHex() });
  // A gateway also refuses a transaction that is already final.
  const row = sent.detail ? await call(`${gateway}/v1/transactions/${id.toHex()}`) : sent;
  if (row.status === 'final') {
    if (!row.succeeded) fail(`rejected: ${row.outcome}`);
    console.log(`final in block ${row.height}`);
    break;
  }
  if (sent.detail) fail(`refused: ${sent.detail}`);
  await sleep(1000);
}
