// Models page: which model to use, and each model's servers, scores and files. `mesh30k model list` uses the same words.

import { offerModels } from './ask.js';
import { read } from './client.js';
import { ago, isMembershipClosed, isWorkPaid, loadMembers, nodeName, state } from './directory.js';
import { poll } from './poll.js';
import { table } from './table.js';
import { at, bytes, count, draw, element, plural, price, say, short, some } from './text.js';

/** The node asks every host for each list, and a public network has many. */
const intervalMs = () => (isMembershipClosed() ? 2000 : 15000);

/** The states of a server, in the order in which they appear. */
const STATES = [
  { state: 'loaded', words: 'loaded', severity: 'none' },
  { state: 'lending', words: 'with parts', severity: 'none' },
  { state: 'loading', words: 'loading', severity: 'wait' },
  { state: 'waiting', words: 'waiting for memory', severity: 'warn' },
  { state: 'unknown', words: 'available', severity: 'none' },
  { state: 'unloaded', words: 'not loaded', severity: 'wait' },
  { state: 'failing', words: 'failing', severity: 'fail' },
];

/** @param {Api['ModelEntry']} model */
const healthyServers = (model) => model.servers.filter((server) => server.model.state !== 'failing');
/** @param {Api['ModelEntry']} model */
const kindOf = (model) => model.servers.find((server) => server.model.kind)?.model.kind ?? model.files[0]?.kind;
/** @param {Api['ModelEntry']} model */
const canChat = (model) => healthyServers(model).some((server) => (server.model.kind ?? 'chat') === 'chat');
/** @param {Api['ModelRow'][]} servers */
const hosts = (servers) => some(servers.map((server) => nodeName(server.host)));
/** @param {Api['ModelScoreSummary']} score */
const rightAnswers = (score) => `${count(score.right)} of ${count(score.questions)}`;

/**
 * Counts the models, and those that a host reports as loaded.
 * @param {Api['ModelList']} list
 */
function countsOf(list) {
  const loaded = list.models.filter((model) => model.servers.some((server) => server.model.state === 'loaded'));
  return { models: list.models.length, loaded: loaded.length };
}

/** Loads the numbers for the Overview's tile. The node asks every host, so poll this slowly. */
export const loadModelCounts = async () => countsOf(await read('/v1/model-list'));

/** Formats a number of parameters as model names do: `135M` or `8.2B`. */
function parameterCount(parameters) {
  if (parameters < 1e6) return count(parameters);
  return parameters < 1e9 ? `${Math.round(parameters / 1e6)}M` : `${(parameters / 1e9).toFixed(1)}B`;
}

/** Returns a cell with the lowest and the highest of the known `values`. */
function rangeCell(values, format, unit) {
  const known = values.filter((value) => typeof value === 'number');
  if (!known.length) return { text: '–', note: unit };
  const low = Math.min(...known);
  const high = Math.max(...known);
  return { text: low === high ? format(low) : `${format(low)} to ${format(high)}`, note: unit };
}

/** @param {Api['ModelEntry']} model */
function nameCell(model) {
  const parameters = model.servers.find((server) => server.model.parameters)?.model.parameters ?? model.files[0]?.parameters;
  const details = [kindOf(model) ?? 'chat (assumed)', parameters && `${parameterCount(parameters)} parameters`, model.owner && `of ${model.owner}`];
  return { text: model.name, note: details.filter(Boolean).join(' · ') };
}

/**
 * Says on which hosts a model is in which state, such as "loaded on ana, failing on ben". The first state is the label.
 * @param {Api['ModelEntry']} model
 */
function stateCell(model) {
  const places = [];
  for (const { state, words, severity } of STATES) {
    const servers = model.servers.filter((server) => server.model.state === state);
    if (servers.length) places.push({ words, severity, where: `on ${hosts(servers)}` });
  }
  const first = places.shift();
  if (!first) return { text: 'not served', severity: 'wait' };
  const others = places.map((place) => `${place.words} ${place.where}`);
  return { text: first.words, severity: first.severity, note: [first.where, ...others].join(', ') };
}

/** @param {Api['ModelEntry']} model */
function scoreCell(model) {
  const score = model.scores.find((it) => it.is_current);
  if (!score) return 'not measured';
  return { text: `${rightAnswers(score)} on ${score.set}`, note: score.caveat };
}

/** @param {Api['ModelEntry']} model */
function warningsOf(model) {
  const failing = model.servers.filter((server) => server.model.state === 'failing');
  const attached = model.servers.filter((server) => model.files.length && !server.model.file);
  const warnings = [];
  if (failing.length) warnings.push(`${model.address} is failing on ${hosts(failing)}; for the reason, run \`mesh30k agent list\` there.`);
  if (attached.length) warnings.push(`${model.address} also has an attached server on ${hosts(attached)}, which may run other weights.`);
  return warnings;
}

/** Renders a sentence whose commands are in backticks. */
const withCommands = (text) => text.split('`').map((piece, place) => (place % 2 ? element('code', {}, piece) : piece));

const showModels = table(at('model-list'), {
  label: 'Models, the best first',
  size: 10,
  columns: [['Model'], ['State'], ['Score'], ['Context', 'number'], ['Speed', 'number'], ['Price', 'number price']],
  key: (/** @type {Api['ModelEntry']} */ model) => model.address,
  cells(model) {
    const servers = healthyServers(model);
    return [
      nameCell(model),
      stateCell(model),
      scoreCell(model),
      rangeCell(servers.map((server) => server.model.context_tokens), count, 'tokens of context'),
      rangeCell(servers.map((server) => server.tokens_per_s), count, 'tokens/s'),
      rangeCell(servers.map((server) => server.price_uftns), price, 'per 1,000 tokens'),
    ];
  },
});

const showScores = table(at('score-list'), {
  label: 'Scores',
  size: 10,
  columns: [['Model'], ['Set'], ['Right', 'number'], ['95 % interval', 'number'], ['Checked', 'number extra']],
  key: (/** @type {Api['ModelScoreSummary']} */ score) => `${score.model} ${score.set}`,
  cells(score) {
    const [low, high] = score.interval.map((end) => (100 * end).toFixed(1));
    return [{ text: score.model, note: score.caveat }, score.set, rightAnswers(score), `${low} to ${high} %`, ago(score.checked)];
  },
});

const showFiles = table(at('model-file-list'), {
  label: 'Model files',
  size: 10,
  columns: [['Model'], ['Licence'], ['Listing', 'extra'], ['File size', 'number']],
  key: (/** @type {Api['ModelListing']} */ file) => file.listing,
  cells: (file) => [{ text: file.name, note: file.source }, file.licence ?? 'unknown', short(file.listing), bytes(file.size_bytes)],
});

/** @param {Api['ModelList']} list */
function show(list) {
  const counts = countsOf(list);
  const isFrozen = Boolean(state?.status.freezes.length);
  at('models-frozen').hidden = !isFrozen;
  at('models-empty').hidden = counts.models > 0 || isFrozen;
  at('model-ranking').hidden = !counts.models;
  at('model-scores').hidden = !counts.models;
  say(at('models-sum'), counts.models ? `${plural(counts.models, 'model')}, ${count(counts.loaded)} loaded` : '');

  say(at('advice-title'), list.advice?.headline ?? '');
  const reasons = list.advice?.reasons ?? [];
  draw(at('advice-reasons'), reasons, () => element('p', {}, ...withCommands(reasons.join(' '))));
  showModels(list.models, ['']);
  const warnings = list.models.flatMap(warningsOf);
  if (list.omitted_files) warnings.push(`The list omits ${plural(list.omitted_files, 'model file')}; to search them, run \`mesh30k model list WORDS\`.`);
  draw(at('model-warnings'), warnings, () => warnings.map((text) => element('p', { class: 'callout', 'data-severity': 'warn' }, ...withCommands(text))));

  const scores = [...list.models.flatMap((model) => model.scores), ...list.virtual_scores];
  showScores(scores, ['No model is measured yet. Write questions with known answers into a file, and run:', 'mesh30k model check FILE']);
  // Several accounts can serve the file of one listing.
  const files = new Map(list.models.flatMap((model) => model.files).map((file) => [file.listing, file]));
  at('model-files').hidden = !files.size;
  showFiles([...files.values()], ['']);

  // A member of a private mesh can also set a price.
  const hasPrices = isWorkPaid() || list.models.some((model) => model.servers.some((server) => server.price_uftns));
  at('models-view').toggleAttribute('data-free', !hasPrices);
  offerModels(list.models.filter(canChat), hasPrices);
}

poll(['models'], intervalMs, async () => {
  await loadMembers();
  show(await read('/v1/model-list'));
});
