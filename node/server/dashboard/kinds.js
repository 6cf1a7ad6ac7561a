// The commands that the dialog offers. Each lists its form fields and derives three things from their values: a description of
// the effect, the request for the dashboard server, and the arguments of the equivalent CLI command.

import { agentsIn } from './mesh.js';
import { plural, span } from './text.js';

const agents = (scope) => plural(agentsIn(scope), 'agent');
const flag = (name, value) => (value ? [name, value] : []);
const number = (text) => (text ? Number(text) : null);
const sector = (scope) => scope.split(':')[1];
/** A value that starts with a hyphen would be parsed as a flag. */
const why = (reason) => (reason.startsWith('-') ? [`--reason=${reason}`] : ['--reason', reason || 'WHY']);

export const KINDS = {
  freeze: {
    title: 'Freeze',
    fields: ['scope', 'reason', 'minutes'],
    isJoint: true,
    effect: ({ scope, minutes }) => `This halts ${agents(scope)}: no new work starts, and running work is aborted, not paused. The freeze expires in ${span(minutes * 60)}.`,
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
    words: ({ verb, file }) => [verb, '--sign', file.name || `${verb}.json`],
  },
  vote: {
    title: 'Vote',
    fields: ['choice'],
    isForAll: true,
    effect: ({ about }) => about,
    order: ({ proposal, choice }) => ({ vote: { proposal: number(proposal), choice } }),
    words: ({ proposal, choice }) => ['gov', 'vote', proposal, choice || 'CHOICE'],
  },
  cascade: {
    title: 'Start an event',
    fields: ['scope', 'lead', 'priority'],
    effect: () => 'All non-human agents prepare, wait, and then act together at time T.',
    order: ({ scope, lead, priority }) => ({ cascade: { sector: number(sector(scope)), in_ms: number(lead), priority: Number(priority) } }),
    words: ({ scope, lead, priority }) =>
      ['event', 'cascade', ...flag('--sector', sector(scope)), ...(lead ? ['--in', `${lead}ms`, '--at-best'] : []), ...flag('--priority', priority > 1 && priority)],
  },
  council: {
    title: 'Ask a council',
    fields: ['question', 'sample', 'lead'],
    effect: () => 'Attached agents answer independently. All answers are revealed at the same time, so no agent can copy another.',
    order: ({ question, sample, lead }) => ({ council: { question, sample: number(sample), in_us: number(lead * 1000) } }),
    words: ({ question, sample, lead }) =>
      ['event', 'council', question.replace(/^-/, ' -') || 'QUESTION', '--sample', sample, ...flag('--in', lead && `${lead}ms`)],
  },
};
