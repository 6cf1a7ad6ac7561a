// The node's live stream: one connection a page, none while nobody looks.

import { Refusal, read, signer } from './client.js';
import { sentence } from './text.js';

const RETRY_MS = 2000;
/** A connection that a tunnel or a night's sleep has cut looks open; after so long without a word another is made. */
const SILENCE_MS = 20000;

/**
 * Follows `/v1/live`.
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
      // A browser gives up for good when it is answered with an error, as by a node that starts.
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

  // A browser has six connections for each address: tabs nobody sees must not hold them.
  document.addEventListener('visibilitychange', () => (document.hidden ? close() : open()));
  addEventListener('pagehide', close);
  if (!document.hidden) open();
}

/** Why there is no stream, in the node's own words if it has any. */
function why(error) {
  if (!error) return 'The live view broke off, or too many watch this node; it comes back by itself.';
  if (error instanceof Refusal) return sentence(error.message);
  return signer
    ? 'The dashboard does not answer. Start it again, and open the address that it prints.'
    : 'The node does not answer; this page goes on when it is back.';
}
