// A scene for the Models page: stand-in model servers on two members of a private mesh. They log every request.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { json } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';
import { eventually } from './browser.js';

/** Every answer takes at least this long. */
const ANSWER_MS = 20;

/**
 * Starts a server that looks like llama.cpp's. It answers "What is N * 7?" correctly for N up to `skill`.
 * Set its `script` to a function that returns another answer. The script can also wait, or stop the server.
 * Set its `rawAnswer` to send that `status`, `type` and `body` instead.
 */
export async function modelServer({ name, parameters, context, skill = 0, isEmbedding = false, isLoaded = true }) {
  let isSleeping = !isLoaded;
  const server = createServer(async (request, response) => {
    if (request.url === '/v1/models') return send(response, { data: [{ id: name, owned_by: 'llamacpp', meta: { n_params: parameters, vocab_type: isEmbedding ? 3 : 2 } }] });
    if (request.url === '/props') return send(response, { is_sleeping: isSleeping, total_slots: 8, default_generation_settings: { n_ctx: context } });
    if (request.url === '/v1/chat/completions') return complete(await json(request), response);
    return response.writeHead(404).end();
  });
  await once(server.listen(0, '127.0.0.1').unref(), 'listening');
  const model = { name, url: `http://127.0.0.1:${server.address().port}`, log: [], script: null, rawAnswer: null, stop };

  function stop() {
    server.close();
    server.closeAllConnections();
  }

  function multiply(question) {
    const factor = Number(question.match(/\d+/)?.[0] ?? 0);
    // No two models make the same mistake. A host measures the speed only of answers that are not too short.
    return `I multiply the two numbers step by step, and then I check the product once more. The answer is ${7 * factor + (factor <= skill ? 0 : skill)}.`;
  }

  async function complete(body, response) {
    const entry = { question: body.messages.at(-1).content, isCancelled: false };
    model.log.push(entry);
    if (model.rawAnswer) return response.writeHead(model.rawAnswer.status, { 'content-type': model.rawAnswer.type }).end(model.rawAnswer.body);
    isSleeping = false;
    response.on('close', () => { entry.isCancelled = !response.writableEnded; });
    await sleep(ANSWER_MS);
    entry.answer = await (model.script ?? multiply)(entry.question);
    const usage = { prompt_tokens: entry.question.split(' ').length, completion_tokens: entry.answer.split(' ').length };
    entry.usage = usage;
    if (!body.stream) return send(response, { choices: [{ index: 0, message: { role: 'assistant', content: entry.answer }, finish_reason: 'stop' }], usage });
    const pieces = entry.answer.split(/(?= )/).map((content) => ({ choices: [{ index: 0, delta: { content } }] }));
    const events = [...pieces, { choices: [{ index: 0, delta: {}, finish_reason: 'stop' }], usage }].map((event) => JSON.stringify(event));
    response.writeHead(200, { 'content-type': 'text/event-stream' });
    return response.end([...events, '[DONE]'].map((data) => `data: ${data}\n\n`).join(''));
  }
  return model;
}

const send = (response, body) => response.writeHead(200, { 'content-type': 'application/json' }).end(JSON.stringify(body));

/** Attaches a server to a member's node. */
export const attach = (member, model, ...flags) => member.start('agent', 'attach', '--model', model.name, '--server', model.url, '--no-trial', ...flags);

/** Serves three chat models and an embedding model on two members. The largest is not the best. */
export async function serveModels(ana, ben) {
  const small = await modelServer({ name: 'small', parameters: 1.7e9, context: 8192, skill: 12, isLoaded: false });
  const medium = await modelServer({ name: 'medium', parameters: 8.2e9, context: 32768, skill: 30 });
  const large = await modelServer({ name: 'large', parameters: 32e9, context: 16384, skill: 22 });
  const embed = await modelServer({ name: 'embed', parameters: 33e6, context: 512, isEmbedding: true });
  for (const model of [small, embed]) attach(ana, model);
  for (const model of [medium, large]) attach(ben, model);
  const headers = { authorization: `Bearer ${await ana.run('node', 'token', 'owner')}` };
  await eventually(async () => assert.equal((await (await fetch(`${ana.api}/v1/model-servers`, { headers })).json()).length, 4));
  return { small, medium, large, embed };
}

/** Runs `mesh30k model check` on a set of `count` multiplications. */
export function checkModels(member, set, count, ...flags) {
  const factors = Array.from({ length: count }, (_, index) => index + 1);
  const lines = factors.map((factor) => JSON.stringify({ question: `What is ${factor} * 7?`, answer: String(7 * factor) }));
  const file = `${member.home}/${set}.jsonl`;
  writeFileSync(file, lines.join('\n'));
  return member.run('model', 'check', file, ...flags);
}
