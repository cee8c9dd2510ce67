// The agents of "everpage primary": the holder of the primary lock, the spares, and the last failover.
import { h, put, stamp, table } from './dom.js';
import { sign } from './sign.js';

export function agents() {
  const list = table('Primary and spares', ['Agent', 'Role', 'Address', 'State'], []);
  const notes = h('div', {});
  const section = h('section', { class: 'agents', hidden: true }, h('h2', {}, 'Primary and spares'), list, notes);
  return {
    section,
    show({ managed_primary: managed }) {
      section.hidden = !managed;
      if (!managed) return;
      const rows = rowsOf(managed);
      put(list.querySelector('tbody'), rows, () => rows.map(([name, role, address, health, state]) => h('tr', {},
        h('th', { scope: 'row' }, name), h('td', {}, role), h('td', {}, address), h('td', {}, sign(health), state))));
      const texts = notesOf(managed);
      put(notes, texts, () => texts.map((text) => h('p', { class: 'quiet' }, text)));
    },
  };
}

function rowsOf({ holder, spares }) {
  const rows = spares.map((c) => [c.name, 'spare', c.address, c.problem ? 'bad' : 'good', c.problem ? `cannot take over: ${c.problem}` : 'ready']);
  return holder ? [[holder.name, 'holder', holder.address, 'good', 'has the primary lock'], ...rows] : rows;
}

function notesOf({ holder, refusal, synchronous_standby_names: quorum, last_failover: last }) {
  return [
    !holder && 'No agent has the primary lock.',
    refusal && `A failover would be refused: ${refusal}.`,
    quorum && `Commits wait for ${quorum}.`,
    last && `The last failover was at ${stamp(Date.parse(last.time) / 1000)}, after ${last.planned ? 'a shutdown' : 'a failure'}, from ${last.from} to ${last.to}.`,
  ].filter(Boolean);
}
