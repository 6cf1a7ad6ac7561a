// The commands that the dialog offers. Each lists its form fields and derives three things from their values: a description of
// the effect, the request for the dashboard server, and the arguments of the equivalent CLI command.

import { signer } from './client.js';
import { members } from './directory.js';
import { agentsIn } from './mesh.js';
import { plural, span } from './text.js';

const agents = (scope) => plural(agentsIn(scope), 'agent');
const flag = (name, value) => (value ? [name, value] : []);
const number = (text) => (text ? Number(text) : null);
const sector = (scope) => scope.split(':')[1];
/** A value that starts with a hyphen would be parsed as a flag. The command must also fit on one line. */
const textFlag = (name, text) => (text.startsWith('-') ? [`${name}=${text}`] : flag(name, text)).map((word) => word.replace(/\s+/g, ' '));
const why = (reason) => textFlag('--reason', reason || 'WHY');
const positional = (text, placeholder) => text.replace(/^-/, ' -') || placeholder;
const pairs = (changes) => changes.replace(/^[\s,]+|[\s,]+$/g, '').split(/[\s,]+(?=\w+\s*=)/).filter(Boolean);
/** Resolves the name of a key or a member. Other text is returned unchanged. */
const address = (text) => [...(signer?.keys ?? []), ...members].find(({ name }) => name === text.trim())?.account ?? text.trim();

/** A kind of proposal. `change` and `words` cover only what is specific to the kind. */
const proposalKind = ({ title, fields, effect, change, words }) => ({
  title,
  fields: ['title', ...fields, 'description'],
  isForAll: true,
  effect: () => effect,
  order: (values) => ({ propose: { title: values.title, description: values.description, change: change(values) } }),
  words: (values) => ['gov', 'propose', ...words(values), ...textFlag('--description', values.description)],
});

export const KINDS = {
  freeze: {
    title: 'Freeze',
    fields: ['scope', 'reason', 'minutes'],
    isJoint: true,
    effect: ({ scope, minutes }) => `This halts ${agents(scope)}: no new work starts. Jobs are paused until the thaw. Calls to agents and models are ended. `
      + `An event’s action that has started runs on. The freeze expires in ${span(minutes * 60)}.`,
    order: ({ scope, reason, minutes }) => ({ freeze: { scope, reason, minutes: number(minutes) } }),
    words: ({ scope, reason, minutes }) => ['freeze', '--scope', scope, ...why(reason), '--duration', `${minutes}m`],
  },
  thaw: {
    title: 'Thaw',
    fields: ['scope', 'reason'],
    isJoint: true,
    effect: ({ scope }) => `This resumes ${agents(scope)}, except any covered by another freeze.`,
    order: ({ scope, reason }) => ({ thaw: { scope, reason } }),
    words: ({ scope, reason }) => ['thaw', '--scope', scope, ...why(reason)],
  },
  countersign: {
    title: 'Add my signature',
    fields: ['file'],
    effect: () => 'Sign a freeze or thaw that another operator has started. It takes effect with the last required signature.',
    order: async ({ file }) => ({ countersign: { file: await file.slice(0, 1 << 20).text() } }),
    words: ({ verb, file }) => ['wallet', 'tx', 'sign', file.name || `${verb}.json`],
  },
  vote: {
    title: 'Vote',
    fields: ['choice', 'reason'],
    isReasonOptional: true,
    isForAll: true,
    effect: ({ about }) => about,
    order: ({ proposal, choice, reason }) => ({ vote: { proposal: number(proposal), choice, reason } }),
    words: ({ proposal, choice, reason }) => ['gov', 'vote', proposal, choice || 'CHOICE', ...textFlag('--reason', reason)],
  },
  parameters: proposalKind({
    title: 'Propose parameters',
    fields: ['changes'],
    effect: 'If the vote passes, the ledger sets these parameters together. Write values such as 3d, 100FTNS or 33.4%. A plain number is in the unit that ends the name.',
    change: ({ changes }) => ({ parameters: pairs(changes) }),
    words: ({ title, changes }) => ['parameters', positional(title, 'TITLE'), ...pairs(changes || 'NAME=VALUE')],
  }),
  payment: proposalKind({
    title: 'Propose a payment',
    fields: ['account', 'amount'],
    effect: 'If the vote passes, the treasury pays this amount to the account.',
    change: ({ account, amount }) => ({ payment: { to: address(account), amount } }),
    words: ({ title, account, amount }) => ['pay', amount || 'AMOUNT', account || 'ACCOUNT', ...textFlag('--title', title)],
  }),
  text: proposalKind({
    title: 'Propose text',
    fields: [],
    effect: 'The vote records a decision, and changes nothing else on the ledger.',
    change: () => 'text',
    words: ({ title }) => ['text', positional(title, 'TITLE')],
  }),
  delegate: {
    title: 'Delegate',
    fields: ['account', 'topic'],
    isForAll: true,
    effect: () => 'The account votes with your power, but cannot spend your funds. Your own vote on a proposal overrides it.',
    order: ({ account, topic }) => ({ delegate: { to: address(account), topic: topic || null } }),
    words: ({ account, topic }) => ['gov', 'delegate', account || 'ACCOUNT', ...flag('--topic', topic)],
  },
  undelegate: {
    title: 'Revoke a delegation',
    fields: ['topic'],
    isForAll: true,
    effect: () => 'The delegate no longer votes with your power, even on proposals that are already open.',
    order: ({ topic }) => ({ undelegate: { topic: topic || null } }),
    words: ({ topic }) => ['gov', 'undelegate', ...flag('--topic', topic)],
  },
  cascade: {
    title: 'Start an event',
    fields: ['scope', 'lead', 'priority'],
    effect: () => 'All agents that subscribe to events are asked to prepare, and then to act together at time T.',
    order: ({ scope, lead, priority }) => ({ cascade: { sector: number(sector(scope)), in_ms: number(lead), priority: Number(priority) } }),
    words: ({ scope, lead, priority }) =>
      ['event', 'cascade', ...flag('--sector', sector(scope)), ...(lead ? ['--in', `${lead}ms`, '--at-best'] : []), ...flag('--priority', priority > 1 && priority)],
  },
};
