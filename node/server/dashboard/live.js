// Live stream client. Each visible tab has one connection, and hidden tabs have none.

import { Refusal, read, signer } from './client.js';
import { sentence } from './text.js';

const RETRY_MS = 2000;
/** Idle timeout before reconnecting. A connection broken by a tunnel or by system sleep can still appear open. */
const SILENCE_MS = 20000;

/**
 * Subscribes to `/v1/live`.
 * @param {{
 *   state(news: Api['LiveState']): void, mesh(news: Api['LiveMesh']): void, events(news: Api['EventReport'][]): void,
 *   lost(why: string, isStarting: boolean): void,
 * }} on
 */
export function follow(on) {
  let source;
  let timer = 0;

  function openIn(ms) {
    clearTimeout(timer);
    timer = setTimeout(open, ms);
  }

  function open() {
    close();
    openIn(SILENCE_MS);
    source = new EventSource('/v1/live');
    for (const name of ['state', 'mesh', 'events']) {
      source.addEventListener(name, (message) => {
        openIn(SILENCE_MS);
        on[name](JSON.parse(message.data));
      });
    }
    source.addEventListener('error', async () => {
      // EventSource stops retrying after an error response, such as the 503 from a starting node.
      close();
      openIn(RETRY_MS);
      const error = await read('/v1/status').then(() => null, (error) => error);
      if (source === null) on.lost(why(error), error instanceof Refusal && error.type.endsWith('starting'));
    });
  }

  function close() {
    clearTimeout(timer);
    source?.close();
    source = null;
  }

  // Browsers allow six connections per host, so hidden tabs must release theirs.
  document.addEventListener('visibilitychange', () => (document.hidden ? close() : open()));
  addEventListener('pagehide', close);
  if (!document.hidden) open();
}

/** Explains why the stream is down, using the node's error message if there is one. */
function why(error) {
  if (!error) return 'The live stream was interrupted, or this node has too many viewers. Reconnecting automatically.';
  if (error instanceof Refusal) return sentence(error.message);
  return signer
    ? 'The dashboard server is not responding. Restart it and open the URL that it prints.'
    : 'The node is not responding. The dashboard reconnects automatically.';
}
