// Transaction: what one transaction did, its rows, a clone just before it, and its undo script.
import { acting, ask, askWhole, command, count, exact, h, problem, sentence, working } from './dom.js';
import { eventOf, lines, missing, notes, partial, status as undoStatus, totalOf } from './changes.js';
import { cloneForm } from './clone.js';
import { rowTables, value } from './rows.js';
import { undo } from './undo.js';

const fewRows = 50;
const mostRows = 1000;
const linesShown = 50; // of the tables or events

export default async function transaction(root, { signal, report, fields }) {
  const xid = fields.get('xid') ?? '';
  const branch = fields.get('branch') ?? '';
  root.append(h('p', { class: 'back' }, h('a', { href: '#time' }, '← Time line')));
  if (!/^\d+$/.test(xid) || !/^\d*$/.test(branch)) { // both become part of commands and file names
    root.append(problem('The address must give the transaction and the lineage as numbers.'));
    return;
  }
  const target = `--xid ${xid}${branch && ` --branch ${branch}`}`;
  const title = h('h1', { tabindex: -1 }, `Transaction ${xid}`);
  const when = h('div', {}, working('Looking up the transaction'));
  root.append(title, when);
  title.focus({ preventScroll: true });
  scrollTo(0, 0);

  let before;
  try {
    before = await ask('lsn', { xid, before: true, branch: branch || 'main' }, { signal });
  } catch (e) {
    if (e.denied) report(e);
    when.replaceChildren(problem(sentence(e.message)));
    return;
  }
  const end = before.around.find((e) => e.start_lsn === before.lsn);
  when.replaceChildren(h('p', { class: 'quiet' }, end && [end.kind.startsWith('commit') ? 'Committed at ' : 'Rolled back at ', h('time', {}, exact(end.time)), ' · '],
    h('span', { class: 'lsn' }, before.lsn), branch && ` · lineage ${branch}`));

  const summary = h('div', { class: 'summary', 'aria-live': 'polite' });
  const rows = h('div', { class: 'rows' });
  const script = undo({ xids: [xid] }, branch, signal);
  root.append(summary,
    h('div', { class: 'actions' },
      h('section', {}, h('h2', {}, 'Look at the data before it'), h('p', { class: 'quiet' }, 'A clone is a writable server on the console’s machine.'),
        cloneForm({ lsn: before.lsn, branch }, `before-${xid}`, 'Clone just before')),
      h('section', {}, h('h2', {}, 'Undo it'), h('p', { class: 'quiet' }, 'The script keeps later work. The console never runs it.'), script.form)),
    script.outcome, rows);

  const terminal = () => command(`everpage changes ${target} -o csv --protect-formulas`);
  const read = async (limit, status) => {
    const mine = new AbortController();
    const stop = AbortSignal.any([signal, mine.signal]);
    const retry = () => h('p', {}, h('button', { type: 'button', onclick: () => read(limit, status) }, 'Read the rows'));
    status.replaceChildren(working('Reading the rows on temporary clones', () => { mine.abort(); status.replaceChildren(retry()); }));
    try {
      const found = await askWhole('rows', { xid, branch, limit }, acting(stop));
      if (stop.aborted) return;
      summary.replaceChildren(h('div', {}, describe(found, branch)));
      script.offer(found);
      const more = h('div', {}, limit < mostRows && h('p', {}, h('button', { type: 'button', onclick: () => read(mostRows, more) }, `Show up to ${count(mostRows, 'row')}`)));
      rows.replaceChildren(h('section', {}, found.rows.length > 0 && [h('h2', {}, 'Rows'), rowTables(found)],
        found.omitted_rows > 0 && [more, h('p', {}, `These are the first ${found.rows.length.toLocaleString('en')} of ${count(found.rows.length + found.omitted_rows, 'row')}. To get all:`), terminal()],
        notes(found)));
    } catch (e) {
      if (stop.aborted) return;
      if (e.denied) report(e);
      status.replaceChildren(problem(h('p', {}, h('strong', {}, 'Could not read the rows. '), sentence(e.message)),
        h('p', { class: 'quiet' }, 'Rows, clones and undo scripts require that the console’s account can start clones on its machine. From a terminal:'), terminal(), retry()));
    }
  };
  read(fewRows, summary);
}

// describe lists what a transaction did. If undo cannot revert it, it gives the reason and the command that helps.
function describe(found, branch) {
  const incident = found.incidents?.[0] ?? {};
  return [
    lines(found.events, eventOf, linesShown), lines(found.tables, totalOf, linesShown),
    found.events.length + found.tables.length === 0 && !partial(found) && h('p', {}, 'No changed rows were found.'),
    lines(found.messages ?? [], (m) => ['Message ', h('bdi', {}, m.prefix), ': ', value(m.content), m.truncated && ' (truncated)'], linesShown),
    undoStatus(incident, branch), missing(found),
    incident.note && h('p', {}, sentence(incident.note)), (incident.state === 'refused' || incident.rebuilds) && incident.command && command(incident.command),
  ];
}
