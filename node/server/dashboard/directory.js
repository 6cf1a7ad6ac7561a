// What several pages need to know: the node's status and clock, and the names of members and agents.

import { read, signer } from './client.js';
import { span } from './text.js';

/** The most that `/v1/mesh/find` returns. */
export const NAMES_MAX = 10000;

/** The most accounts that one request may name. */
const OWN_ACCOUNTS_MAX = 8;

/** @type {Api['LiveState'] | undefined} The last state message. */
export let state;
/** @type {Api['MemberRow'][]} Empty on a public network. */
export let members = [];
/** @type {Map<number, Api['FoundRow']>} The attached agents by id. */
export const named = new Map();

let onFirstState;
const firstState = new Promise((resolve) => { onFirstState = resolve; });

/** @param {Api['LiveState']} news */
export function show(news) {
  state = news;
  document.body.toggleAttribute('data-private', !isWorkPaid());
  // A member has only one key, so no command would let it do an operator's work.
  document.body.toggleAttribute('data-no-operator', isMembershipClosed() && signer?.keys.some((key) => key.is_operator) === false);
  onFirstState();
}

/** Waits for the first state message, and returns the current status. */
export const status = () => firstState.then(() => /** @type {Api['LiveState']} */ (state).status);
export const isMembershipClosed = () => state?.status.kind === 'private';
export const isWorkPaid = () => state?.status.kind !== 'private';

/** Returns the node's time. The browser's clock may be wrong. */
export const nowMs = () => (state?.now_us ?? 0) / 1000;

/** Formats a past time coarsely, so that a table does not change every second. */
export function ago(ms) {
  const minutes = Math.floor((nowMs() - ms) / 60000);
  return minutes < 1 ? 'just now' : minutes < 2 ? '1 min ago' : `${span(60 * (minutes < 120 ? minutes : minutes - (minutes % 60)))} ago`;
}

export async function loadMembers() {
  if ((await status()).kind === 'private') members = (await read('/v1/members')).members;
}

/** Loads the attached agents, or those whose name contains `text`. The node queries every sector, so avoid polling this. */
export async function loadNames(text = '') {
  const rows = await read('/v1/mesh/find', '', `?capability=attached&state=any&n=${NAMES_MAX}${text && `&name=${encodeURIComponent(text)}`}`);
  if (!text) named.clear();
  for (const row of rows) if (row.name) named.set(row.agent, row);
}

export const nodeName = (node) => members.find((member) => member.node === node)?.name ?? `node ${node}`;
export const agentName = (agent) => named.get(agent)?.name ?? `agent ${agent}`;
export const accountName = (account) => members.find((member) => member.account === account)?.name ?? account;

/** Returns the user's accounts: those of the signer's keys, or else this node's. */
export function ownAccounts() {
  if (signer?.keys.length) return signer.keys.slice(0, OWN_ACCOUNTS_MAX);
  return state?.account ? [{ account: state.account.account, name: `node ${state.status.node}` }] : [];
}

/** The words after which a message quotes a program or a model server. cli/src/member_names.rs has the same list. */
const QUOTE_START = /(?:, the program |\(stderr|\(HTTP | answered with status )[^:]*: /;

/**
 * Rewrites the node's own words in a message. What the message quotes stays as it is.
 * @param {string} text @param {(own: string) => string} rewrite
 */
export function exceptQuotes(text, rewrite) {
  const quote = text.match(QUOTE_START);
  const end = quote ? Number(quote.index) + quote[0].length : text.length;
  return rewrite(text.slice(0, end)) + text.slice(end);
}

/** Replaces node numbers and accounts in the node's messages with member names. @param {string} text */
export const withNames = (text) =>
  exceptQuotes(text, (own) => own.replace(/\bnode (\d+)\b/g, (_, node) => nodeName(Number(node))).replace(/\bftns1\w+/g, accountName));
