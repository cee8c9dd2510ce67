// The possible accidents, the likeliest first, each with its way back.
import { askWhole, command, count, h, moment, problem, put, sentence } from './dom.js';
import { missing, partial, routineOf, status, transactionLink } from './changes.js';
import { undo } from './undo.js';

const linksShown = 5; // to the transactions of one incident

// incidents returns the element "section", and refresh, which fills it. onOpen gets the number that are not undone.
export function incidents(signal, onOpen) {
  const state = h('div', { 'aria-live': 'polite' }, h('p', { class: 'quiet' }, 'Searching…'));
  const list = h('ul', { class: 'faults' });
  const routine = h('div');
  const section = h('section', { class: 'incidents' },
    h('div', { class: 'title' }, h('h2', {}, 'Possible accidents'), h('a', { href: '#time' }, 'All that stands out')), state, list, routine);
  let items = new Map(); // an incident keeps its element, so that a refresh does not discard a rehearsal

  const refresh = async () => {
    if (section.hidden) return;
    let found;
    try {
      found = await askWhole('changes', {}, { signal });
    } catch (e) {
      section.hidden = Boolean(e.denied);
      put(state, e.message, problem(h('p', {}, 'Could not search for transactions. ', sentence(e.message))));
      return;
    }
    const listed = (found.incidents ?? []).filter((i) => !i.undoes);
    items = new Map(listed.map((i) => [JSON.stringify(i), items.get(JSON.stringify(i)) ?? item(i, signal)]));
    put(list, [...items.keys()], [...items.values()]);
    put(state, [listed.length, found.incomplete, found.gaps, found.unreadable], missing(found),
      listed.length === 0 && !partial(found) && h('p', {}, 'None in the last 24 hours.'));
    put(routine, [found.routine], routineOf(found));
    onOpen(listed.filter((i) => i.state !== 'undone').length);
  };
  return { section, refresh };
}

function item(incident, signal) {
  const { kind, selection, state } = incident;
  const mark = state === 'undone' || kind === 'change' ? 'other' : ['drop', 'truncate'].includes(kind) ? 'loss' : 'many';
  const links = (selection.xids ?? []).slice(0, linksShown).map((xid) => [' ', h('a', { href: transactionLink(xid) }, String(xid))]);
  const script = incident.command && state !== 'refused' && !incident.rebuilds && undo(selection, '', signal);
  if (script) script.offer({ incidents: [incident], tables: [] });
  return h('li', {},
    h('h3', {}, h('i', { class: `kind ${mark}`, 'aria-hidden': 'true' }), h('bdi', {}, incident.summary)),
    h('p', { class: 'quiet' }, moment(incident.time), incident.database && [' · database ', h('bdi', {}, incident.database)], ' · ',
      incident.transaction_count === 1 ? 'transaction' : count(incident.transaction_count, 'transaction'), links,
      selection.xids?.length > linksShown && ' …'),
    status(incident), state !== 'undone' && incident.note && h('p', {}, sentence(incident.note)),
    incident.command && h('div', { class: 'remedy' }, command(incident.command), script?.form), script?.outcome);
}
