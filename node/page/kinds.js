// The orders there are. Each has the fields that it shows and, from their values: what it does in words, what the dashboard is sent,
// and the arguments of the command that does the same.

import { agentsIn } from './mesh.js';
import { plural, span } from './text.js';

const agents = (scope) => plural(agentsIn(scope), 'agent');
const flag = (name, value) => (value ? [name, value] : []);
const number = (text) => (text ? Number(text) : null);
const sector = (scope) => scope.split(':')[1];
/** Text that begins with a hyphen would be taken for a flag. */
const why = (reason) => (reason.startsWith('-') ? [`--reason=${reason}`] : ['--reason', reason || 'WHY']);

export const KINDS = {
  freeze: {
    title: 'Freeze',
    fields: ['scope', 'reason', 'minutes'],
    isJoint: true,
    effect: ({ scope, minutes }) => `This halts ${agents(scope)}: nothing new starts, and what runs is broken off, not paused. It ends by itself in ${span(minutes * 60)}.`,
    order: ({ scope, reason, minutes }) => ({ freeze: { scope, reason, minutes: number(minutes) } }),
    words: ({ scope, reason, minutes }) => ['freeze', '--scope', scope, ...why(reason), '--minutes', minutes],
  },
  thaw: {
    title: 'Thaw',
    fields: ['scope', 'reason'],
    isJoint: true,
    effect: ({ scope }) => `${agents(scope)} may go on, unless another freeze holds them.`,
    order: ({ scope, reason }) => ({ thaw: { scope, reason } }),
    words: ({ scope, reason }) => ['thaw', '--scope', scope, ...why(reason)],
  },
  countersign: {
    title: 'Add my signature',
    fields: ['file'],
    effect: () => 'To a freeze or thaw that another operator has begun. The last signature that is needed puts it in force.',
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
    effect: () => 'All agents but people get ready, hold, and act at one instant, T.',
    order: ({ scope, lead, priority }) => ({ cascade: { sector: number(sector(scope)), in_ms: number(lead), priority: Number(priority) } }),
    words: ({ scope, lead, priority }) =>
      ['event', 'cascade', ...flag('--sector', sector(scope)), ...(lead ? ['--in-ms', lead, '--at-best'] : []), ...flag('--priority', priority > 1 && priority)],
  },
  council: {
    title: 'Ask a council',
    fields: ['question', 'sample', 'lead'],
    effect: () => 'Attached agents answer each alone. All answers are revealed at one instant, so that none can copy.',
    order: ({ question, sample, lead }) => ({ council: { question, sample: number(sample), in_us: number(lead * 1000) } }),
    words: ({ question, sample, lead }) =>
      ['event', 'council', question.replace(/^-/, ' -') || 'QUESTION', '--sample', sample, ...flag('--in-ms', lead)],
  },
};
