// The official JavaScript client over HTTP. mcp_session.py runs it.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { resolve } from "node:path";
import { setTimeout } from "node:timers/promises";
import { Client, StreamableHTTPClientTransport } from "@modelcontextprotocol/client";

const [api, module_base64] = [process.argv[2], readFileSync("toolbox.wasm", "base64")];
const headers = { Authorization: `Bearer ${readFileSync("secret", "utf8").trim()}` };

async function connect(mode) {
  const client = new Client({ name: "test", version: "1" }, { versionNegotiation: { mode } });
  await client.connect(new StreamableHTTPClientTransport(new URL(`${api}/mcp`), { requestInit: { headers } }));
  return client;
}

const mesh = await connect("legacy");
const run = (input) => mesh.callTool({ name: "run", arguments: input });

const copy = await run({ module_base64, files: [{ name: "a", text: "inline" }], args: ["cp", "/in/a", "/out/b"] });
assert.deepEqual(copy.structuredContent?.files, [{ name: "b", bytes: 6, text: "inline" }], copy.content[0].text);

// The node's disk is out of reach.
const path = resolve("flights.csv");
for (const input of [{ program: resolve("toolbox.wasm") }, { paths: path }, { stdin_path: path }, { out: resolve("x") }]) {
  assert.match((await run({ program: "builtin:toolbox", ...input })).content[0].text, /may not use local files/);
}
const saved = await mesh.callTool({ name: "save", arguments: { id: copy.structuredContent.id, out: resolve("x") } });
assert.match(saved.content[0].text, /may not use local files/);

await mesh.close();

// Progress names the task, and aborting the call cancels it. The two protocol versions cancel in different ways.
for (const mode of ["legacy", { pin: "2026-07-28" }]) {
  const [client, abort] = [await connect(mode), new AbortController()];
  let task;
  const onprogress = ({ message }) => (task = message.match(/^task (\w+)/)?.[1]) && abort.abort();
  const question = { name: "ask", arguments: { agent: "slow", question: "a" } };
  await assert.rejects(client.callTool(question, { onprogress, signal: abort.signal }));
  const state = async () => (await (await fetch(`${api}/v1/tasks/${task}`, { headers })).json()).state;
  for (let tries = 0; tries < 200 && ["queued", "running"].includes(await state()); tries++) await setTimeout(100);
  assert.equal(await state(), "cancelled", JSON.stringify(mode));
  await client.close();
}
