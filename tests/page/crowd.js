// Replaces a node's mesh with 30,000 synthetic agents.

const [SECTORS, CLUSTERS, AGENTS] = [100, 10, 30];
const times = (length, make) => Array.from({ length }, (_, nth) => make(nth));

/** Opens the dashboard with a mock stream. After the first real state, `tell(name)` in the page emits the next message. */
export async function openCrowd({ context, open }, url) {
  const cluster = (sector, index) => ({
    cluster: `${sector}-${index}`,
    agents: times(AGENTS, (nth) => (sector * CLUSTERS + index) * AGENTS + nth),
    classes: 'ABCDE'.repeat(AGENTS / 5),
    hosts: times(AGENTS, () => sector + 1),
  });
  const sectors = times(SECTORS, (sector) => ({ sector, clusters: times(CLUSTERS, (index) => cluster(sector, index)) }));
  await context.route('**/v1/mesh/layout', (route) => route.fulfill({ json: { version: 'crowd', sectors } }));
  await context.addInitScript(feign, messages());
  const page = await open(`${url}/#/map`);
  await page.getByText(/of 30.000 agents/).first().waitFor();
  return page;
}

/** Emits `count` messages. Like a real node, it sends one mesh message per three state messages. */
export const play = (page, count) => page.evaluate(async (count) => {
  for (let nth = 1; nth <= count; nth += 1) {
    tell(nth % 4 ? 'state' : 'mesh');
    if (nth % 100 === 0) await new Promise(requestAnimationFrame);
  }
}, count);

/** Returns Chromium's performance metrics by name. `tools` is a DevTools session that has enabled them. */
export async function metrics(tools) {
  return Object.fromEntries((await tools.send('Performance.getMetrics')).metrics.map(({ name, value }) => [name, value]));
}

/** Builds mesh messages in which a tenth of the cells change each time. One node is down and one cluster is frozen. */
function messages() {
  let seed = 1;
  const random = (below) => (seed = (seed * 48271) % 2147483647) % below;
  const levels = times(SECTORS * CLUSTERS * AGENTS, () => 3 + random(4) + random(4));
  const letter = (turn) => (level, at) =>
    (Math.floor(at / 300) === 37 ? '!' : Math.floor(at / 30) === 642 ? '*' : String.fromCharCode(65 + level + (at % 20 === turn)));
  return times(4, (turn) => JSON.stringify({
    layout: 'crowd', cells: levels.map(letter(turn)).join(''), sources: times(SECTORS, () => 'copy'), classes: [],
    coordinators: times(SECTORS, (nth) => nth + 1), leads: times(SECTORS * CLUSTERS, (nth) => Math.floor(nth / CLUSTERS) + 1),
  }));
}

/** Runs in the page. */
function feign(meshes) {
  if (location.protocol === 'about:') return;
  const realFetch = fetch;
  let turn = 0;
  window.fetch = async (url, options) => {
    if (url !== 'v1/live') return realFetch(url, options);
    const state = await (await realFetch('v1/live/state')).json();
    const encoder = new TextEncoder();
    return new Response(new ReadableStream({
      start(stream) {
        window.tell = (name) => {
          state.now_us += 1e6;
          state.status.final_height += 1;
          stream.enqueue(encoder.encode(`event: ${name}\ndata: ${name === 'mesh' ? meshes[++turn % meshes.length] : JSON.stringify(state)}\n\n`));
        };
        ['state', 'mesh'].forEach(tell);
      },
    }));
  };
}
