// Transaction: what one or several transactions did, their net effect and rows, a clone just before them, and their undo.
import { acting, ask, askWhole, command, count, exact, flagWords, h, moment, problem, put, sentence, working } from './dom.js';
import { eventOf, lines, missing, notes, partial, selectionLink, status as undoStatus, totalOf, transactionLink } from './changes.js';
import { cloneForm } from './clone.js';
import { netEffect, warnings } from './effect.js';
import { rowTables, value } from './rows.js';
import { undo } from './undo.js';

const fewRows = 50;
const mostRows = 1000;
const linesShown = 50; // of the tables or events
const linksShown = 10; // to the members of a selection

export default async function transaction(root, { signal, report, fields }) {
  const selected = { xid: fields.getAll('xid'), episode: fields.getAll('episode') };
  const branch = fields.get('branch') ?? '';
  root.append(h('p', { class: 'back' }, h('a', { href: '#accidents' }, '← Possible accidents')));
  if (!isValid(selected, branch)) {
    root.append(problem('The address must give transactions and the lineage as numbers, and episodes as their codes.'));
    return;
  }
  const xids = selected.xid.flatMap((list) => list.split(','));
  const single = xids.length === 1 && selected.episode.length === 0;
  const title = h('h1', { tabindex: -1 }, single ? `Transaction ${xids[0]}` : 'Several transactions');
  const when = h('div');
  root.append(title, when);
  title.focus({ preventScroll: true });
  scrollTo(0, 0);

  const clone = h('div', {}, h('p', {}, 'Available once the rows have been read.'));
  const offerClone = (lsn, xid) => put(clone, lsn, () => cloneForm({ lsn, branch }, `before-${xid}`, 'Clone just before'));
  if (single) { // its commit is known long before its rows
    when.append(working('Looking up the transaction'));
    try {
      const before = await ask('lsn', { xid: xids[0], before: true, branch: branch || 'main' }, { signal });
      when.replaceChildren(commitOf(before, branch));
      offerClone(before.lsn, xids[0]);
    } catch (e) {
      if (e.denied) report(e);
      when.replaceChildren(problem(sentence(e.message)));
      return;
    }
  }

  const summary = h('div', { class: 'summary', 'aria-live': 'polite' });
  const rows = h('div', { class: 'rows' });
  const script = undo(selected, branch, signal);
  root.append(summary,
    h('div', { class: 'actions' },
      h('section', {}, h('h2', {}, 'Look at the data before it'), h('p', { class: 'quiet' }, 'A clone is a writable server on the console’s machine.'), clone),
      h('section', {}, h('h2', {}, 'Undo it'), h('p', { class: 'quiet' }, 'The script keeps later work. The console never runs it.'), script.form)),
    script.outcome, rows);

  const terminal = () => command(`everpage changes ${flagWords({ ...selected, branch })} -o csv --protect-formulas`);
  const read = async (limit, status) => {
    const mine = new AbortController();
    const stop = AbortSignal.any([signal, mine.signal]);
    const retry = () => h('p', {}, h('button', { type: 'button', onclick: () => read(limit, status) }, 'Read the rows'));
    status.replaceChildren(working('Reading the rows on temporary clones', () => { mine.abort(); status.replaceChildren(retry()); }));
    try {
      const found = await askWhole('rows', { ...selected, branch, limit }, acting(stop));
      if (stop.aborted) return;
      if (!single) {
        title.textContent = count(found.transaction_count, 'transaction');
        when.replaceChildren(commitsOf(found, branch));
        offerClone(found.before_lsn, found.xids[0]);
      }
      summary.replaceChildren(h('div', {}, describe(found, branch)));
      script.offer(found);
      const more = h('div', {}, limit < mostRows && h('p', {}, h('button', { type: 'button', onclick: () => read(mostRows, more) }, `Show up to ${count(mostRows, 'row')}`)));
      rows.replaceChildren(h('section', {}, found.rows.length > 0 && [h('h2', {}, 'Rows'), rowTables(found)],
        found.omitted_rows > 0 && [more, h('p', {}, `These are the first ${found.rows.length.toLocaleString('en')} of ${count(found.rows.length + found.omitted_rows, 'row')}. To get all:`), terminal()]));
    } catch (e) {
      if (stop.aborted) return;
      if (e.denied) report(e);
      status.replaceChildren(problem(h('p', {}, h('strong', {}, 'Could not read the rows. '), sentence(e.message)),
        h('p', { class: 'quiet' }, 'Rows, clones and undo scripts require that the console’s account can start clones on its machine. From a terminal:'), terminal(), retry()));
    }
  };
  read(fewRows, summary);
}

// isValid checks the parts of the address, which become parts of commands and file names.
const isValid = ({ xid, episode }, branch) => xid.length + episode.length > 0 && /^\d*$/.test(branch)
  && xid.every((list) => /^\d+(,\d+)*$/.test(list)) && episode.every((code) => /^[\w.-]+$/.test(code));

// commitOf tells how a transaction ended, from the output of "everpage lsn --before".
function commitOf(before, branch) {
  const end = before.around.find((e) => e.start_lsn === before.lsn);
  return h('p', { class: 'quiet' }, end && [end.kind.startsWith('commit') ? 'Committed at ' : 'Rolled back at ', h('time', {}, exact(end.time)), ' · '],
    h('span', { class: 'lsn' }, before.lsn), branch && ` · lineage ${branch}`);
}

const commitsOf = (found, branch) => h('p', { class: 'quiet' }, 'Committed from ', moment(found.incidents[0].time), ' to ', moment(found.time),
  branch && ` · lineage ${branch}`, ' ·', found.xids.slice(0, linksShown).map((xid) => [' ', h('a', { href: transactionLink(xid, branch) }, String(xid))]),
  found.xids.length > linksShown && ' …');

// groupsOf leads from a transaction to the larger groups that it belongs to: its series, or the steps of a migration.
// A series whose end was not found has no selection.
function groupsOf(found, branch) {
  const group = (g) => h('div', {}, h('p', {}, h('bdi', {}, sentence(g.summary))), notes({ notes: g.notes ?? [] }),
    g.selection && h('p', {}, h('a', { href: selectionLink(g.selection, branch) }, `Show all ${count(g.transaction_count, 'transaction')}`)));
  const groups = [found.series, found.series_with_companions, found.steps].filter(Boolean);
  return groups.length > 0 && h('div', { class: 'series' }, groups.map(group), h('p', { class: 'quiet' }, 'The undo below reverts only this transaction.'));
}

// describe lists what a transaction did. If undo cannot revert it, it gives the reason and the command that helps.
function describe(found, branch) {
  const incident = found.incidents?.[0] ?? {};
  const otherNotes = found.notes.filter((note) => !incident.note?.toLowerCase().includes(note.toLowerCase()));
  return [
    lines(found.events, eventOf, linesShown), lines(found.tables, totalOf, linesShown),
    found.events.length + found.tables.length === 0 && !partial(found) && h('p', {}, 'No changed rows were found.'),
    lines(found.messages ?? [], (m) => ['Message ', h('bdi', {}, m.prefix), ': ', value(m.content), m.truncated && ' (truncated)'], linesShown),
    undoStatus(incident, branch), missing(found), warnings(found), groupsOf(found, branch),
    incident.note && h('p', {}, sentence(incident.note)), (incident.state === 'refused' || incident.rebuilds) && incident.command && command(incident.command),
    netEffect(found, h('h2', {}, 'Net effect')), notes({ notes: otherNotes }),
  ];
}
