// Carbon panel: a dot map of grid carbon intensity, and the countries that have nodes.

import { read, world } from './client.js';
import { state, status } from './directory.js';
import { hostCountries, intensityMap } from './explorer/carbon.js';
import { poll } from './poll.js';
import { at, draw, plural, say } from './text.js';

/** Polling interval. Oracles report hourly, and nodes rarely join from a new country. */
const ASK_MS = 60000;

/** @type {World | undefined} */
let map;

poll(['ledger'], () => ASK_MS, async () => {
  const loaded = map ??= await world();
  const [answer] = await Promise.all([read('/v1/carbon/intensity'), status()]);
  const mine = state?.earnings?.zone.slice(0, 2);
  say(at('carbon-sum'), `nodes run in ${plural(hostCountries(answer).length, 'country', 'countries')}`);
  draw(at('carbon'), [answer, mine], () => intensityMap(loaded, answer, mine));
});
