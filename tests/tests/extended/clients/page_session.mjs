// Holds a session from a page in Chromium, with the settings of `mesh30k model env openai`.
// Usage: page_session.mjs ORIGIN PROMPT. Prints `page: ANSWER`. The node must allow ORIGIN, which is on localhost.

import assert from 'node:assert/strict';

import { launch } from '../../../page/browser.js';

const [origin, prompt] = process.argv.slice(2);
const settings = { base: process.env.OPENAI_BASE_URL, key: process.env.OPENAI_API_KEY, model: process.env.OPENAI_MODEL, prompt };

/** Runs in the page. */
async function session({ base, key, model, prompt }) {
  const tools = [{ type: 'function', function: { name: 'bash', parameters: { type: 'object', properties: {} } } }];
  const headers = { authorization: `Bearer ${key}`, 'content-type': 'application/json' };
  async function ask(messages) {
    const body = JSON.stringify({ model, messages, tools, stream: true });
    const response = await fetch(`${base}/chat/completions`, { method: 'POST', headers, body });
    const text = await response.text();
    if (!response.ok || !text.includes('data: [DONE]')) throw new Error(`status ${response.status}: ${text}`);
    const chunks = [...text.matchAll(/^data: (\{.*)$/gm)].map((match) => JSON.parse(match[1]));
    const deltas = chunks.flatMap((chunk) => chunk.choices).map((choice) => choice.delta);
    const call = deltas.find((delta) => delta.tool_calls);
    if (!call) return deltas.map((delta) => delta.content ?? '').join('');
    return ask([...messages, call, { role: 'tool', tool_call_id: call.tool_calls[0].id, content: `tool-ran-${6 * 7}` }]);
  }
  return ask([{ role: 'user', content: prompt }]);
}

const browser = await launch();
try {
  const page = await browser.newPage();
  await page.goto(origin);
  console.log('page:', JSON.stringify(await page.evaluate(session, settings)));
  await page.goto(origin.replace('localhost', '127.0.0.1'));
  await assert.rejects(page.evaluate(session, settings), /Failed to fetch/, 'another origin must be blocked');
} finally {
  await browser.close();
}
