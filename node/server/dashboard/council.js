// Timed council panel of the Events page: shows the commit-reveal poll that the URL names. For the model `council`, see ask.js.

import { read } from './client.js';
import { onRoute, route } from './router.js';
import { at, clock, count, draw, element, say, sentence } from './text.js';

let followed = '';

onRoute(() => {
  const id = (route.view === 'events' && route.query.get('council')) || '';
  const isNew = id !== followed;
  [followed, at('council').hidden] = [id, !id];
  if (id && isNew) follow(id);
});

/** Polls a council until its answers are revealed or the user navigates away. */
async function follow(id) {
  try {
    for (let query = ''; ; query = '?wait_ms=20000') {
      const report = await read('/v1/councils/{id}', id, query);
      if (followed === id) show(report);
      if (followed !== id || report.complete) return;
    }
  } catch (error) {
    say(at('council-sum'), sentence(error.message));
  }
}

/** @param {Api['CouncilReport']} report */
function show({ council, question, at_us: target, complete, groups, members }) {
  const name = (agent) => members.find((member) => member.agent === agent)?.name || `agent ${agent}`;
  const silent = members.length - groups.flatMap((group) => group.agents).length;
  say(at('council-sum'), `${complete ? 'revealed at' : 'hidden until'} ${clock(target)}`);
  draw(at('council-body'), [council, complete], () => [
    element('h3', {}, question),
    ...groups.map(({ answer, agents }) => element('blockquote', {}, ...answer.split('\n').map((line) => element('p', {}, line)),
      element('small', {}, `${agents.length} of ${members.length}: ${agents.map(name).join(', ')}`))),
    complete && silent > 0 && element('p', { class: 'hint' }, `${count(silent)} of ${members.length} gave no valid answer.`),
  ]);
}
