// Resources panel: what this machine has, and how much of it the node offers to other nodes.

import { read } from './client.js';
import { poll } from './poll.js';
import { at, bytes, draw, element, facts, plural, rough, say, sentence, shape } from './text.js';

const size = (mib) => bytes(mib * 2 ** 20);

function meter([name, value, rest, share]) {
  return element('li', {}, element('h3', {}, name), element('p', {}, element('b', {}, value), rest),
    shape('svg', { viewBox: '0 0 100 6', preserveAspectRatio: 'none', 'aria-hidden': 'true' }, shape('rect', { class: 'bar-in', width: Math.round(100 * share) || 0, height: 6 })));
}

poll(['nodes'], () => 3000, async () => {
  const { readings, limits, offer } = await read('/v1/resources');
  const { machine_cores: cores, load_millicores: load, memory_mib: memory, battery } = readings;
  const used = Math.max(0, memory - readings.available_memory_mib);
  const meters = [
    ['Offered to others', String(offer.slots), `of ${plural(readings.cores, 'core')}`, offer.slots / readings.cores],
    ['Load of other programs', load === null ? '–' : rough(Math.round(load / 100) / 10), `of ${plural(cores, 'core')}`, (load ?? 0) / 1000 / cores],
    ['Memory in use', size(used), `of ${size(memory)}`, used / memory],
  ];
  draw(at('meters'), meters, () => meters.map(meter));
  say(at('resources-sum'), offer.state.replace('_', ' '));
  say(at('resources-reason'), sentence(offer.reason));
  const triggers = [limits.back_off_when_busy && 'busy', limits.back_off_when_hot && `at ${limits.temperature_c} °C`, limits.back_off_on_battery && 'on battery'];
  facts(at('resource-facts'), [
    ['Owner’s limit', limits.is_enabled ? `${plural(limits.cores, 'core')}, ${size(limits.memory_mib)}` : 'no tasks from other nodes'],
    ['Backs off when', triggers.filter(Boolean).join(', ') || 'never'],
    ['Free disk space', readings.disk_free_mib === null ? null : size(readings.disk_free_mib)],
    ['CPU temperature', readings.temperature_c === null ? null : `${readings.temperature_c} °C`],
    ['Battery', battery && `${battery.charge_percent === null ? '' : `${battery.charge_percent} %, `}${battery.is_discharging ? 'discharging' : 'plugged in'}`],
    ['Accelerators', readings.accelerators.map(({ name, memory_mib: mib }) => (mib ? `${name} (${size(mib)})` : name)).join(', ') || 'none'],
  ]);
});
