// Entry point: starts the router and dispatches each live stream message to the pages.

import * as agents from './agents.js';
import * as bar from './bar.js';
import './carbon.js';
import * as directory from './directory.js';
import * as event from './event.js';
import './explorer/embedded.js';
import * as health from './health.js';
import * as ledger from './ledger.js';
import { follow } from './live.js';
import { isLocked } from './login.js';
import * as mesh from './mesh.js';
import './models.js';
import './nodes.js';
import { ask } from './order.js';
import * as overview from './overview.js';
import * as own from './own.js';
import * as panels from './panels.js';
import './plan.js';
import './pool.js';
import './resources.js';
import './reviews.js';
import { start } from './router.js';
import './run.js';
import * as submit from './submit.js';
import './task.js';
import './trends.js';

start(isLocked);
follow({
  state(news) {
    for (const panel of [directory, bar, own, health]) panel.show(news);
    ledger.show(news);
    event.age(news.now_us);
    overview.show();
    mesh.catchUp();
  },
  mesh(news) {
    mesh.show(news);
    panels.delays(news);
  },
  events: event.show,
  lost: bar.showLost,
});
mesh.onChange(() => [overview, agents].forEach((page) => page.show()));

// A button with `data-order` opens the dialog for that command. Its other data attributes prefill the form.
// A button with `data-submit` opens the dialog for a new task. The value prefills the agent.
addEventListener('click', ({ target }) => {
  if (!(target instanceof HTMLElement)) return;
  if (target.dataset.order) ask(target.dataset);
  if (target.dataset.submit !== undefined) submit.open(target.dataset.submit);
});
