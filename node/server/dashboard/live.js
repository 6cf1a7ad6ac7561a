// Live stream client. Each visible tab has one connection, and hidden tabs have none.
// It reads the server-sent events with fetch, because EventSource cannot send the token.

import { Refusal, readEvents, request, session, signer } from './client.js';
import { isMembershipClosed } from './directory.js';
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
  let connection;
  let timer = 0;

  function openIn(ms) {
    clearTimeout(timer);
    timer = setTimeout(open, ms);
  }

  function deliver(name, data) {
    openIn(SILENCE_MS);
    // An error in one panel must not look like a lost connection.
    try {
      on[name]?.(JSON.parse(data));
    } catch (error) {
      reportError(error);
    }
  }

  async function open() {
    close();
    openIn(SILENCE_MS);
    const { signal } = (connection = new AbortController());
    const error = await request('/v1/live', { signal }).then((answer) => readEvents(answer.body, deliver).catch(() => null), (error) => error);
    if (signal.aborted) return;
    close();
    if (session.isLocked) return;
    openIn(RETRY_MS);
    on.lost(why(error), error instanceof Refusal && error.type.endsWith('starting'));
  }

  function close() {
    clearTimeout(timer);
    connection?.abort();
  }

  // Browsers allow six connections per host, so hidden tabs must release theirs.
  document.addEventListener('visibilitychange', () => (document.hidden ? close() : open()));
  addEventListener('pagehide', close);
  if (!document.hidden) open();
}

/** Explains why the stream is down, using the node's error message if there is one. */
function why(error) {
  if (!error) return 'The live stream was interrupted. Reconnecting automatically.';
  if (error instanceof Refusal) return sentence(error.message);
  const relay = signer && !isMembershipClosed() ? ' If “mesh30k dashboard --key” has exited, restart it and open the URL that it prints.' : '';
  return `The node is not responding. The dashboard reconnects automatically.${relay}`;
}
