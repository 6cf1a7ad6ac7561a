// Entry point: dispatches each live stream message to the panels.

import * as bar from './bar.js';
import * as carbon from './carbon.js';
import * as event from './event.js';
import * as health from './health.js';
import { follow } from './live.js';
import * as mesh from './mesh.js';
import { ask } from './order.js';
import * as own from './own.js';
import * as panels from './panels.js';
import * as votes from './votes.js';

follow({
  state(news) {
    for (const panel of [bar, own, votes, health, carbon]) panel.show(news);
    panels.ledger(news);
    event.age(news.now_us);
    mesh.catchUp();
  },
  mesh(news) {
    mesh.show(news);
    panels.delays(news);
  },
  events: event.show,
  lost: bar.showLost,
});

// A button with `data-order` opens the dialog for that command. Its other data attributes prefill the form.
addEventListener('click', ({ target }) => {
  if (target instanceof HTMLElement && target.dataset.order) ask(target.dataset);
});
