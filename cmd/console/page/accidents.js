// Accidents: the candidates of a table or a span of time. The Overview has those of the last 24 hours.
import { acting, askWhole, count, h, linkTo, moment, problem, put, sentence, table, working } from './dom.js';
import { candidateCount, candidates } from './candidates.js';
import { happenings, identifier, lines, missing, notes, partial, routineOf, searched, status, totalOf, transactionLink } from './changes.js';
import { field, lineageOf, searchForm, spanFields, spanHelp, withinHistory } from './search.js';

const linesShown = 4; // of the tables or events of one transaction

export default async function accidents(root, { signal, report, fields }) {
  const name = fields.get('table')?.trim() ?? '';
  const span = { from: fields.get('from'), to: fields.get('to') };
  const mine = new AbortController();
  const stop = AbortSignal.any([signal, mine.signal]);
  const result = h('section', { class: 'incidents', 'aria-live': 'polite' }, working('Searching', () => { mine.abort(); result.replaceChildren(); }));
  root.append(h('h1', {}, 'Possible accidents'),
    h('p', { class: 'quiet' }, 'Narrow the list by what you know: a table, a time, or ', h('a', { href: linkTo('row', { table: name }) }, 'one damaged row'), '.'),
    searchForm('accidents', Object.fromEntries,
      field('Table', 'table', name, { placeholder: 'any' }), spanFields(fields, '24 hours earlier'),
      h('p', {}, h('button', { type: 'submit' }, 'Search')), h('p', { class: 'quiet' }, spanHelp)),
    result);
  try {
    const found = await withinHistory(span, (part) => search(name, part, stop), stop);
    const branch = await lineageOf(found, stop);
    result.replaceChildren(h('div', {}, h('p', { class: 'quiet' }, searched(found, branch)), shortfall(found), candidates(found, branch),
      routineOf(found), name && writers(found, branch), notes(found)));
  } catch (e) {
    if (stop.aborted) return;
    if (e.denied) report(e);
    result.replaceChildren(failure(e));
  }
}

function search(name, span, signal) {
  if (!name) return askWhole('changes', span, { signal });
  const isNumber = /^[\d,]+$/.test(name); // which the command would take for a transaction
  return askWhole('writers', { table: isNumber ? identifier(name) : name, ...span }, acting(signal));
}

const failure = (e) => problem(h('p', {}, 'Could not search for transactions. ', sentence(e.message)));

// shortfall says that a search is incomplete, or else that it found no candidate.
const shortfall = (found) => (partial(found) ? missing(found) : candidateCount(found) === 0 && h('p', {}, 'Nothing stands out.'));

// writers lists the transactions that changed the table, including the small and the routine ones.
function writers(found, branch) {
  const title = 'Transactions that changed the table';
  const rows = found.transactions.toReversed().map((t) => h('tr', {},
    h('th', { scope: 'row' }, h('a', { href: transactionLink(t.xid, branch), 'aria-label': `Transaction ${t.xid}` }, String(t.xid))),
    h('td', {}, moment(t.time)),
    h('td', {}, lines(t.tables, totalOf, linesShown)),
    h('td', {}, lines(happenings(t), (parts) => parts, linesShown), status(t, branch), t.routine && h('div', { class: 'quiet' }, 'Routine'))));
  return rows.length > 0 && h('section', { class: 'notable' }, h('h2', {}, title),
    table(title, ['Transaction', 'Committed', 'Rows written', 'Events'], rows),
    found.omitted > 0 && h('p', { class: 'quiet' }, `Not listed: ${count(found.omitted, 'transaction')}. A shorter span shows them.`));
}

// recentAccidents returns the Overview's element "section", and refresh, which fills it. onCount gets the number of candidates,
// and the time of the search.
export function recentAccidents(signal, onCount) {
  const state = h('div', { 'aria-live': 'polite' }, h('p', { class: 'quiet' }, 'Searching…'));
  const list = h('div');
  const routine = h('div');
  const section = h('section', { class: 'incidents' },
    h('div', { class: 'title' }, h('h2', {}, 'Possible accidents of the last 24 hours'), h('span', {},
      h('a', { href: '#accidents' }, 'Search by table, time or row'), ' ', h('button', { type: 'button', onclick: () => refresh() }, 'Search again'))),
    state, list, routine);

  let searching = false;
  const refresh = async () => {
    if (section.hidden || searching) return;
    let found;
    searching = true;
    try {
      found = await askWhole('changes', {}, { signal });
    } catch (e) {
      section.hidden = Boolean(e.denied);
      put(state, e.message, failure(e));
      return;
    } finally {
      searching = false;
    }
    put(state, [found.to_lsn, candidateCount(found), found.incomplete, found.gaps, found.unreadable],
      h('p', { class: 'quiet' }, searched(found, '')), shortfall(found));
    put(list, [found.incidents, found.omitted_incidents], () => candidates(found, ''));
    put(routine, [found.routine], routineOf(found));
    onCount(candidateCount(found), Date.now() / 1000);
  };
  return { section, refresh };
}
